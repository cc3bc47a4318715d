"""The RPCs that list, grant and revoke ports (decision 18)."""

from __future__ import annotations

from functools import partial

from idunno.coordinator.state_machine.schema.commands import GrantPorts
from idunno.features.network import api
from idunno.features.network.api import NetworkGrant, NetworkGrants
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, Role, left_s


class NetworkService:
    """Lists, grants and revokes the network access of models."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        node.server.register(api.GRANTS, self._list)
        node.server.register(api.GRANT, partial(self._change, remove=False))
        node.server.register(api.REVOKE, partial(self._change, remove=True))

    async def _list(self, call: Call[Empty]) -> NetworkGrants:
        users = (await self._node.cluster.read(left_s(call))).roster.users()
        shown = (user for user in users if call.actor.may(Role.ADMIN) or user.name == call.actor.name)
        return NetworkGrants([NetworkGrant(user.name, list(user.ports)) for user in shown if user.ports])

    async def _change(self, call: Call[NetworkGrant], *, remove: bool) -> NetworkGrant:
        command = GrantPorts(call.request.user, tuple(sorted(set(call.request.ports))), remove)
        await self._node.cluster.propose(command, actor=call.actor, timeout_s=left_s(call))
        user = (await self._node.cluster.read(left_s(call))).roster.user(command.user)
        return NetworkGrant(command.user, list(user.ports) if user else [])
