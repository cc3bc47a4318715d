# Introduces the gateways of two nodes to each other
# (docs/internals/decisions/0017-routing.md).
from __future__ import annotations

import asyncio
import logging
import socket
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, PermissionDenied
from idunno.gateway.control.messages import Invitation
from idunno.node.gateway.supervisor import GatewaySupervisor
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role

log = logging.getLogger("idunno.gateway")


class AskInvitation(msgspec.Struct, frozen=True):
    can_use_node_port: bool = False  # a node of 0.8.0 needs it to be true


INVITE: Final = Method("gateway.invite", AskInvitation, Invitation, Role.NODE, provisional=True)
INVITE_S: Final = 3.0
"""For all tries together, so that they end before the gateway asks again."""
AGAIN_S: Final = 0.5
"""Between two tries. A node's first gateway may start only with the request that needs the link."""
EXPECTED_S: Final = 30.0
"""How long after an invitation the gateway gets connections: two steps of `doctor`, and a margin.
At other times, strangers cannot take its descriptors."""


class GatewayInvitations:
    """Invitations to and from this node's gateway. `shares_port`: it is reached at the node's."""

    def __init__(self, node: NodeContext, gateway: GatewaySupervisor, *, shares_port: bool) -> None:
        self._node, self._gateway, self._shares_port = node, gateway, shares_port
        self._expected_until_s = 0.0
        node.server.register(INVITE, self._serve)

    async def fetch(self, name: str) -> Invitation:
        """The invitation has no port if the node is down, or if its gateway does not start."""
        clock = asyncio.get_running_loop().time
        try:
            node = self._node.machine.roster.resolve(name)
            request = AskInvitation(can_use_node_port=True)
            end_s = clock() + INVITE_S
            while True:
                invitation = await self._node.peers.to(node.node).call(INVITE, request, timeout_s=end_s - clock())
                if invitation != Invitation() or clock() + 2 * AGAIN_S >= end_s:
                    break
                await asyncio.sleep(AGAIN_S)
        except IdunnoError as error:
            log.debug("no invitation to another gateway", extra={"node": name, "error": str(error)})
            return Invitation()
        return invitation.at(node.address)

    async def for_check(self) -> Invitation:
        """An invitation without a ticket, so that `doctor` replaces no link that is in use."""
        await self._gateway.start_now()
        return await self._invite("", at_node_port=self._shares_port)

    def hand_over(self, connection: socket.socket) -> None:
        """Give the gateway a connection that has arrived for it at the node's port."""
        if asyncio.get_running_loop().time() < self._expected_until_s:
            self._gateway.hand_over(connection)

    async def _serve(self, call: Call[AskInvitation]) -> Invitation:
        if call.peer.node is None:
            raise PermissionDenied("only the gateways of nodes are invited")
        name = self._node.machine.roster.name(call.peer.node)
        return await self._invite(name, at_node_port=self._shares_port)

    async def _invite(self, name: str, *, at_node_port: bool) -> Invitation:
        self._expected_until_s = asyncio.get_running_loop().time() + EXPECTED_S
        return await self._gateway.stats.invitation(name, at_node_port=at_node_port)
