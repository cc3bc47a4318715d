# Collects the HTTP addresses of all nodes.
#
# Rule 1: a node that does not respond quickly is listed without addresses.
# Rule 2: each node's response is cached for a while. A failed call is not: the node may be
#         starting, or busy for a moment.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import NotReady
from idunno.base.ids import NodeId
from idunno.coordinator.api import Member, active
from idunno.wire.calls import Call, Empty, Method, Role

if TYPE_CHECKING:
    from idunno.node.system.context import NodeContext

TIMEOUT_S: Final = 0.3
KEPT_S: Final = 30.0
"""A node that was restarted may have another port."""


class Addresses(msgspec.Struct, frozen=True):
    http: list[str]
    urls: dict[str, list[str]] = {}  # as in Member


HTTP_ADDRESSES: Final = Method("node.http", Empty, Addresses, Role.READER)


class HttpAddresses:
    """The HTTP addresses of all nodes. `mine`: the addresses of this node."""

    def __init__(self, node: NodeContext, mine: Callable[[], Addresses]) -> None:
        self._node, self._mine = node, mine
        self._cache: dict[NodeId, tuple[Addresses, float]] = {}  # until when
        self.is_bound = False
        """Whether this node has bound its ports. Until then, it cannot tell that it has none."""
        node.server.register(HTTP_ADDRESSES, self._serve)

    async def add_to(self, members: Sequence[Member]) -> list[Member]:
        """The members, with their addresses for HTTP."""
        now_s, shown = asyncio.get_running_loop().time(), active(members)
        self._cache = {node: entry for node, entry in self._cache.items() if node in shown and entry[1] > now_s}
        responses, _ = await self._node.call_all(
            (node for node in shown if node not in self._cache and node != self._node.id),
            HTTP_ADDRESSES,
            Empty(),
            timeout_s=TIMEOUT_S,
        )
        self._cache |= {node: (response, now_s + KEPT_S) for node, response in responses.items()}
        if self._node.id in shown:
            self._cache[self._node.id] = self._mine(), 0.0
        return [
            msgspec.structs.replace(member, http=" ".join(entry[0].http), urls=entry[0].urls)
            if (entry := self._cache.get(member.id))
            else member
            for member in members
        ]

    async def _serve(self, call: Call[Empty]) -> Addresses:
        if not self.is_bound:
            raise NotReady("this node is starting, and has not bound its HTTP ports yet")
        return self._mine()
