# Keeps a copy of a node's directory, such as a cloned VM, from replacing the running node.
#
# Rule 1: a node looks for another process of itself before it listens or shows its boot number. A
#         fresh copy has the higher number, so the others would take it for a restart.
# Rule 2: only a response under the node's own certificate counts. Silence lets the node start,
#         because it may have moved. Safety rests on log_claims.py, not on this check.
from __future__ import annotations

import asyncio
import logging
from ssl import SSLContext
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import MemberAddress
from idunno.coordinator.leader.voter_policy import VOTERS_MAX
from idunno.coordinator.messages import KNOWS
from idunno.node.directory.config import parse_address
from idunno.node.members.known_members import MemberDirectory
from idunno.wire.calls import Call, Empty, Method, Registrar, Role
from idunno.wire.rpc import connect_tcp

log = logging.getLogger("idunno.node")

ASK_S: Final = 2.0
"""A lost SYN is sent again after 1 s."""
LISTED_S: Final = 600.0
"""How long a refused copy is reported. It has exited, so nothing else would close the report."""


class NodeAddress(msgspec.Struct, frozen=True):
    """The address that one process of a node advertises."""

    address: str


FIND_ORIGINAL: Final = Method("node.find-original", NodeAddress, NodeAddress, Role.NODE)
"""At which other address than this one the caller's node responds; "" if no other is known."""
REPORT_CLONE: Final = Method("node.report-clone", NodeAddress, Empty, Role.NODE)


class CloneGuard:
    """The check that a node makes at its start, and its part in the checks of the others."""

    def __init__(self, known: MemberDirectory, server: Registrar, tls: SSLContext | None) -> None:
        self._known, self._tls = known, tls
        self._refused: dict[NodeId, tuple[str, float]] = {}
        server.register(FIND_ORIGINAL, self._on_find)
        server.register(REPORT_CLONE, self._on_report)

    def refused(self) -> dict[str, str]:
        """The address that each recently refused copy advertised, by the name of its node."""
        since_s = asyncio.get_running_loop().time() - LISTED_S
        return {self._known.name(node): address for node, (address, at_s) in self._refused.items() if at_s > since_s}

    async def check(self, me: NodeId, address: str) -> str:
        """Where this node runs already; "" if nowhere. If it does, all members are notified."""
        members, here = self._known.members(), NodeAddress(address)
        if original := await self._find(me, members, here):
            await asyncio.gather(*(self._ask(member, REPORT_CLONE, here) for member in members))
        return original

    async def _find(self, me: NodeId, members: list[MemberAddress], here: NodeAddress) -> str:
        """Try this node's last address, then take the first response of another member."""
        for member in members:
            if member.node == me and await self._ask(member, KNOWS, Empty()) is not None:
                return member.address
        # The original may have moved since the copy was made, or be out of the copy's reach.
        others = sorted((one for one in members if one.node != me), key=lambda one: not one.voter)
        calls = [asyncio.create_task(self._ask(one, FIND_ORIGINAL, here)) for one in others[:VOTERS_MAX]]
        try:
            for call in asyncio.as_completed(calls):
                if (response := await call) is not None:
                    return response.address
            return ""
        finally:
            for task in calls:
                task.cancel()

    async def _ask[Q: msgspec.Struct, A: msgspec.Struct](
        self, member: MemberAddress, method: Method[Q, A], request: Q
    ) -> A | None:
        """None if the call fails. The pool would back off, and never dial this node itself."""
        try:
            async with await connect_tcp(*parse_address(member.address), self._tls, timeout_s=ASK_S) as connection:
                is_member = connection.fingerprint == member.fingerprint  # another may have its address now
                return await connection.call(method, request, timeout_s=ASK_S) if is_member else None
        except IdunnoError as error:
            log.debug("no response in the check for a copy", extra={"member": member.name, "error": str(error)})
            return None

    async def _on_find(self, call: Call[NodeAddress]) -> NodeAddress:
        for member in self._known.members():
            if member.node == call.peer.node and member.address != call.request.address:
                if await self._ask(member, KNOWS, Empty()) is None:  # another node may reach it
                    raise Unavailable(f"{member.name} does not respond at {member.address}")
                return NodeAddress(member.address)
        return NodeAddress("")

    async def _on_report(self, call: Call[NodeAddress]) -> Empty:
        node = NodeId(call.peer.actor.name)
        log.warning("a copy of a node was refused", extra={"node_id": node, "address": call.request.address})
        self._refused[node] = call.request.address, asyncio.get_running_loop().time()
        return Empty()
