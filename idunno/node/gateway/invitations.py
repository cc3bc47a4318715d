# Introduces the gateways of two nodes to each other
# (docs/internals/decisions/0017-routing.md).
from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, PermissionDenied
from idunno.gateway.control.messages import Invitation
from idunno.node.directory.config import parse_address
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, Method, Role

log = logging.getLogger("idunno.gateway")

INVITE: Final = Method("gateway.invite", Empty, Invitation, Role.NODE, provisional=True)
INVITE_S: Final = 3.0


class GatewayInvitations:
    """`invite(name)` gets an invitation from this node's gateway for the node `name`."""

    def __init__(self, node: NodeContext, invite: Callable[[str], Awaitable[Invitation]]) -> None:
        self._node, self._invite = node, invite
        node.server.register(INVITE, self._serve)

    async def fetch(self, name: str) -> Invitation:
        """The invitation has no port if the node is down."""
        try:
            node = self._node.machine.roster.resolve(name)
            invitation = await self._node.peers.to(node.node).call(INVITE, Empty(), timeout_s=INVITE_S)
        except IdunnoError as error:
            log.debug("no invitation to another gateway", extra={"node": name, "error": str(error)})
            return Invitation()
        return msgspec.structs.replace(invitation, host=parse_address(node.address)[0])

    async def _serve(self, call: Call[Empty]) -> Invitation:
        if call.peer.node is None:
            raise PermissionDenied("only the gateways of nodes are invited")
        return await self._invite(self._node.machine.roster.name(call.peer.node))
