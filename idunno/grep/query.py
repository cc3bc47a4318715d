# One query over the whole ring.
#
# Rule 1: all living members are asked at the same time, including this node. The lines of each are
#         passed on as they come, in its order.
# Rule 2: the response names each node that is not alive, is late, fails or dies during the search,
#         with the reason. The results of the other nodes are complete.
# Rule 3: when the client has gone, everything that was begun for it ends (the streams are
#         cancelled, the children killed).
# Rule 4: for a node that gave no line and no response, the newest copy of its log is searched, also
#         if it is no longer a member.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, NotFound
from idunno.base.ids import NodeId
from idunno.grep.messages import (
    LIST_COPIES,
    SEARCH,
    SEARCH_COPY,
    SEARCH_FILES,
    CopyUsed,
    ListCopies,
    LogCopy,
    NodeResult,
    Query,
    QueryResponse,
    SearchCopy,
)
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import Method, Peers
from idunno.wire.fan_out import ask_all

AT_ONCE_MAX: Final = 32
"""Nodes searched at the same time. Each may have STREAM_CREDIT_BYTES (2 MiB) in flight: 64 MiB at
most on the node that asks them."""
SEARCH_SHARE: Final = 0.9
"""The nodes' share of the time that is left. The rest is for the response that says which of them
were late."""

Emit = Callable[[bytes], Awaitable[None]]
"""Pass on one encoded LineBatch. Waits until the client takes it."""
SearchHere = Callable[[Query, float, Emit], Awaitable[NodeResult]]

LIST_S: Final = 2.0
"""Timeout for a node to list its copies. Each copy is on another node too."""


class ClusterSearch:
    """One search on all `members`, which passes lines on by `emit`."""

    def __init__(
        self,
        query: Query,
        members: Sequence[MemberView],
        me: NodeId,
        search_here: SearchHere,
        peers: Peers,
        emit: Emit,
        timeout_s: float,
    ) -> None:
        self._query, self._members, self._me, self._peers = query, members, me, peers
        self._search_here, self._emit, self._timeout_s = search_here, emit, timeout_s * SEARCH_SHARE
        self._loop = asyncio.get_running_loop()
        self._end_s = self._loop.time() + self._timeout_s
        self._slots = asyncio.Semaphore(AT_ONCE_MAX)
        self._results: dict[str, NodeResult] = {}
        self._unreachable: dict[str, str] = {}
        self._responded: set[NodeId] = set()  # the nodes that gave lines or a response

    async def run(self) -> QueryResponse:
        """Raises NotFound for an unknown name in `query.nodes`."""
        began_s, wanted = self._loop.time(), set(self._query.nodes)
        chosen = [m for m in self._members if (wanted & {m.name, m.node} if wanted else m.state != "left")]
        unknown = wanted - {m.name for m in chosen} - {m.node for m in chosen}
        if unknown:  # they may have been removed
            copies = await self._copies([m.node for m in self._members if m.is_alive])
            if missing := sorted(unknown - {name for _, copy in copies for name in (copy.name, copy.node)}):
                raise NotFound(f"there is no member {', '.join(missing)[:200]}; see `idunno members`")
        self._unreachable = {m.name: f"{m.state}: {m.reason}" for m in chosen if not m.is_alive}
        async with asyncio.TaskGroup() as group:
            for member in (member for member in chosen if member.is_alive):
                group.create_task(self._search_member(member))
        needs_copies = not wanted or unknown or self._unreachable
        gone = await self._search_copies(wanted) if needs_copies else {}
        results = dict(sorted(self._results.items()))
        return QueryResponse(
            counts={name: result.count for name, result in results.items()},
            node_seconds={name: result.seconds for name, result in results.items()},
            unreachable=dict(sorted(self._unreachable.items())),
            seconds=self._loop.time() - began_s,
            truncated=any(result.truncated for result in results.values()),
            gone=gone,
        )

    async def _search_member(self, member: MemberView) -> None:
        async def emit(batch: bytes) -> None:
            self._responded.add(member.node)
            await self._emit(batch)

        def search(left_s: float) -> Awaitable[NodeResult]:
            if member.node == self._me:
                return self._search_here(self._query, left_s, emit)
            method = SEARCH_FILES if self._query.files else SEARCH
            return _search_peer(self._peers, member.node, method, self._query, left_s, emit)

        why = await self._take(member.name, search)
        if why:
            self._unreachable[member.name] = why
        if member.name in self._results:
            self._responded.add(member.node)

    async def _take(self, name: str, search: Callable[[float], Awaitable[NodeResult]]) -> str:
        """Search, and keep the result under `name`. Returns why it is not complete; "" if it is."""
        try:
            async with asyncio.timeout_at(self._end_s), self._slots:
                result = self._results[name] = await search(max(0.01, self._end_s - self._loop.time()))
        except IdunnoError as error:
            return f"{error.code}: {error}"
        except TimeoutError:
            return (
                f"deadline-exceeded: the search did not finish within {self._timeout_s:.1f} s; what it found is above"
            )
        return result.problem and f"incomplete: {result.problem}"

    async def _search_copies(self, wanted: set[str]) -> dict[str, CopyUsed]:
        members = {member.node: member for member in self._members}
        taken = {member.name for member in self._members}
        gone: dict[str, CopyUsed] = {}

        async def ask(holder: MemberView, copy: LogCopy, name: str) -> None:
            request = SearchCopy(self._query, copy, name)
            why = await self._take(
                name, lambda left_s: _search_peer(self._peers, holder.node, SEARCH_COPY, request, left_s, self._emit)
            )
            if name in self._results:
                gone[name] = CopyUsed(holder.name, copy.until)
            if why:
                own = self._unreachable.get(name, "it is no longer a member")
                self._unreachable[name] = f"{own}; the copy of its log on {holder.name}: {why}"

        copies = await self._copies(sorted(self._responded))
        async with asyncio.TaskGroup() as group:
            for holder, copy in copies:
                member = members.get(copy.node)
                # A new node may have the name of one that was removed.
                name = member.name if member is not None else copy.node if copy.name in taken else copy.name
                taken.add(name)
                if not wanted or wanted & {name, copy.node}:
                    group.create_task(ask(holder, copy, name))
        return dict(sorted(gone.items()))

    async def _copies(self, besides: list[NodeId]) -> list[tuple[MemberView, LogCopy]]:
        """The newest copy of each other node's log, with its holder."""
        timeout_s = min(LIST_S, self._end_s - self._loop.time())
        if self._query.files or timeout_s <= 0:
            return []
        holders = {member.node: member for member in self._members if member.is_alive}
        lists, _ = await ask_all(
            holders, lambda node: self._peers.to(node).call(LIST_COPIES, ListCopies(besides), timeout_s=timeout_s)
        )
        copies = ((holders[node], copy) for node, response in lists.items() for copy in response.copies)
        found = sorted(copies, key=lambda pair: (pair[1].until, pair[1].size))
        return list({copy.node: (holder, copy) for holder, copy in found}.values())


async def _search_peer[Q: msgspec.Struct](
    peers: Peers, node: NodeId, method: Method[Q, NodeResult], request: Q, timeout_s: float, emit: Emit
) -> NodeResult:
    async with peers.to(node).open(method, request, timeout_s=timeout_s) as stream:
        await stream.end()
        while (item := await stream.receive()) is not None:
            await emit(item.note)
        return await stream.response()
