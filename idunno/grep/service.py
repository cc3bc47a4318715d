# The calls of grep on a node.
#
# Rule 1: `grep.query` (for admins, by node/privacy/) asks the ring. `grep.search` (only for nodes)
#         searches this node's files. Only admins choose files other than the logs.
# Rule 2: a search runs in a child process (child.py says why). It is killed when its time is over
#         or its client has gone.
# Rule 3: at most SEARCHES_MAX children and QUERIES_MAX queries at a time; more are refused, not
#         queued.
from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable
from typing import Any, Final

import msgpack
import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import DeadlineExceeded, Exhausted, InternalError, PermissionDenied, from_code
from idunno.base.ids import NodeId
from idunno.base.os_errors import reason
from idunno.grep.copy_store import COPIES_DIRECTORY, copy_file
from idunno.grep.engine import check
from idunno.grep.messages import (
    QUERY,
    QUERY_FILES,
    SEARCH,
    SEARCH_COPY,
    SEARCH_FILES,
    NodeResult,
    Order,
    Query,
    QueryResponse,
    SearchCopy,
)
from idunno.grep.process import Child, Spawn, spawn_child
from idunno.grep.query import ClusterSearch, Emit
from idunno.grep.ripgrep import CountLines
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import HEADER_BYTES_MAX, Call, Peers, Registrar, Role

log = logging.getLogger("idunno.grep")

SEARCHES_MAX: Final = 4
"""Child processes at a time on one node, 50 MB each. More would take too much from a machine with
two cores."""
QUERIES_MAX: Final = 16
SEARCH_S_MAX: Final = 600.0
"""The limit for a search, even if its client allows more time.

Logs are bounded, and a client that reads nothing must not keep others from searching for ever.
"""
LOGS_DIRECTORY: Final = "logs"


class GrepService:
    """Registers the calls. `members` gives the membership's view; "logs/" on `disk` is
    searched."""

    def __init__(
        self,
        registrar: Registrar,
        peers: Peers,
        members: Callable[[], list[MemberView]],
        me: NodeId,
        disk: Disk,
        *,
        spawn: Spawn = spawn_child,
        count: CountLines | None = None,
    ) -> None:
        self._peers, self._members, self._me, self._disk, self._spawn = peers, members, me, disk, spawn
        self._count = count
        self._searches = self._queries = 0
        registrar.register(QUERY, self._query)
        registrar.register(SEARCH, self._search)
        registrar.register(QUERY_FILES, self._query)
        registrar.register(SEARCH_FILES, self._search)
        registrar.register(SEARCH_COPY, self._search_copy)

    async def _query(self, call: Call[Query]) -> QueryResponse:
        check(call.request)
        if call.request.files:
            if not call.actor.may(Role.ADMIN):
                raise PermissionDenied(
                    "only admins can search files other than the logs: ask an admin, or search the logs"
                )
            log.info("files are searched", extra={"files": call.request.files, "by": call.actor.name})
        if self._queries >= QUERIES_MAX:
            raise Exhausted(
                f"{QUERIES_MAX} searches are running through this node already; wait for one to "
                "end, or use another node"
            )
        self._queries += 1
        try:
            one_at_a_time = asyncio.Lock()

            async def emit(batch: bytes) -> None:
                async with one_at_a_time:
                    await call.send(note=batch)

            return await ClusterSearch(
                call.request, self._members(), self._me, self._search_here, self._peers, emit, _time_s(call)
            ).run()
        finally:
            self._queries -= 1

    async def _search(self, call: Call[Query]) -> NodeResult:
        check(call.request)

        return await self._search_here(call.request, _time_s(call), lambda batch: call.send(note=batch))

    async def _search_copy(self, call: Call[SearchCopy]) -> NodeResult:
        request, timeout_s = call.request, _time_s(call)
        check(request.query)
        directory, only = self._disk.local_path(COPIES_DIRECTORY), copy_file(request.copy.node, request.copy.name)
        order = Order(request.query, request.label, directory, int(timeout_s) + 1, only, gone=True)
        return await self._carry_out(order, timeout_s, lambda batch: call.send(note=batch))

    async def _search_here(self, query: Query, timeout_s: float, emit: Emit) -> NodeResult:
        name = next((member.name for member in self._members() if member.node == self._me), self._me)
        order = Order(query, name, self._disk.local_path(LOGS_DIRECTORY), int(timeout_s) + 1)
        return await self._carry_out(order, timeout_s, emit)

    async def _carry_out(self, order: Order, timeout_s: float, emit: Emit) -> NodeResult:
        """Search in a child. Raises Exhausted, DeadlineExceeded, and what the child reports."""
        if self._searches >= SEARCHES_MAX:
            raise Exhausted(f"{SEARCHES_MAX} searches are running on this node already; wait for one to end")
        self._searches += 1
        child: Child | None = None
        try:
            async with asyncio.timeout(timeout_s):
                began_s = asyncio.get_running_loop().time()
                if self._count is not None and (count := await self._count(order)) is not None:
                    return NodeResult(count, asyncio.get_running_loop().time() - began_s, truncated=False)
                try:
                    child = await self._spawn()
                except OSError as error:
                    raise Exhausted(f"the process for the search could not be started: {reason(error)}") from error
                await child.give(msgspec.msgpack.encode(order))
                return await self._pass_on(child, emit)
        except TimeoutError as error:
            raise DeadlineExceeded(
                f"the search did not finish within {timeout_s:.1f} s; use a shorter time range, a lower limit, or a "
                "simpler pattern"
            ) from error
        finally:
            if child is not None:
                await self._end(child)
            self._searches -= 1

    async def _pass_on(self, child: Child, emit: Emit) -> NodeResult:
        unpacker = msgpack.Unpacker(raw=False, max_buffer_size=4 * HEADER_BYTES_MAX)
        while data := await child.read():
            unpacker.feed(data)
            for response in unpacker:
                match response:
                    case ["lines", bytes() as batch]:
                        await emit(batch)
                    case ["done", result]:
                        return msgspec.convert(result, NodeResult)
                    case ["error", str() as code, str() as text]:
                        raise from_code(code, text)
                    case _:
                        raise InternalError("the search process sent a message that this node does not understand")
        status = await child.end()
        log.warning("search process died", extra={"status": status})
        if status == -signal.SIGXCPU:
            raise Exhausted("the search took too much CPU time; use a simpler pattern or a narrower time range")
        raise Exhausted(
            f"the search process ended without a result (status {status}), probably because this "
            "machine is short of memory: free some memory there, then search again"
        )

    async def _end(self, child: Child) -> None:
        """Reap the child even when this task is cancelled. A killed child ends in milliseconds."""
        ending: asyncio.Task[Any] = asyncio.ensure_future(child.end())
        try:
            await asyncio.shield(ending)
        except asyncio.CancelledError:
            await ending
            raise


def _time_s(call: Call[Any]) -> float:
    return min(call.remaining_s(), SEARCH_S_MAX)
