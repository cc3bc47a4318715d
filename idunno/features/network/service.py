"""The RPCs that list, grant and revoke ports (decision 81)."""

from __future__ import annotations

from functools import partial

from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.commands import GrantPorts
from idunno.features.network import api
from idunno.features.network.api import NetworkGrant, NetworkGrants
from idunno.wire.calls import Call, Empty, Registrar, Role, left_s


class NetworkService:
    def __init__(self, cluster: Log, server: Registrar) -> None:
        self._cluster = cluster
        server.register(api.GRANTS, self._list)
        server.register(api.GRANT, partial(self._change, remove=False))
        server.register(api.REVOKE, partial(self._change, remove=True))

    async def _list(self, call: Call[Empty]) -> NetworkGrants:
        users = (await self._cluster.read(left_s(call))).roster.users()
        shown = (user for user in users if call.actor.may(Role.ADMIN) or user.name == call.actor.name)
        return NetworkGrants([NetworkGrant(user.name, list(user.ports)) for user in shown if user.ports])

    async def _change(self, call: Call[NetworkGrant], *, remove: bool) -> NetworkGrant:
        command = GrantPorts(call.request.user, tuple(sorted(set(call.request.ports))), remove)
        await self._cluster.propose(command, actor=call.actor, timeout_s=left_s(call))
        user = (await self._cluster.read(left_s(call))).roster.user(command.user)
        return NetworkGrant(command.user, list(user.ports) if user else [])
