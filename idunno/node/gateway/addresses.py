# Collects the HTTP addresses of all nodes.
#
# Rule 1: each node's response is cached for a while. A node that does not respond quickly does not
#         delay the list of members.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.coordinator.api import Member
from idunno.wire.calls import Call, Empty, Method, Peers, Registrar, Role

TIMEOUT_S: Final = 0.3
KEPT_S: Final = 30.0
"""A node that was restarted may have another port."""


class Addresses(msgspec.Struct, frozen=True):
    http: list[str]


HTTP_ADDRESSES: Final = Method("node.http", Empty, Addresses, Role.READER)


class HttpAddresses:
    """`mine`: the addresses of this node."""

    def __init__(self, me: NodeId, mine: Callable[[], list[str]], peers: Peers, server: Registrar) -> None:
        self._me, self._mine, self._peers = me, mine, peers
        self._cache: dict[NodeId, tuple[str, float]] = {}  # until when
        server.register(HTTP_ADDRESSES, self._serve)

    async def add_to(self, members: Sequence[Member]) -> list[Member]:
        """The members, with their addresses for HTTP."""
        loop = asyncio.get_running_loop()
        now_s, active = loop.time(), [member.id for member in members if member.state == "active"]
        self._cache = {node: entry for node, entry in self._cache.items() if node in active and entry[1] > now_s}
        await asyncio.gather(*(self._fetch(node, now_s + KEPT_S) for node in active if node not in self._cache))
        return [
            msgspec.structs.replace(member, http=self._cache[member.id][0]) if member.id in self._cache else member
            for member in members
        ]

    async def _fetch(self, node: NodeId, until_s: float) -> None:
        if node == self._me:
            self._cache[node] = " ".join(self._mine()), 0.0
            return
        try:
            response = await self._peers.to(node).call(HTTP_ADDRESSES, Empty(), timeout_s=TIMEOUT_S)
        except IdunnoError:  # it is off, or of an earlier release: then it has none to show
            self._cache[node] = "", until_s
        else:
            self._cache[node] = " ".join(response.http), until_s

    async def _serve(self, call: Call[Empty]) -> Addresses:
        return Addresses(self._mine())
