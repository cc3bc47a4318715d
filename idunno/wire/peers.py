# A pool of connections to the other nodes, by node id. Each is opened on first use.
#
# Rule 1: there is one connection for each (node, lane), so that a heartbeat never waits for a
#         block. All callers share it.
# Rule 2: a connection is made on demand. After a failure, calls fail at once with its reason until
#         the back-off is over.
# Rule 3: the node at the other end must show the certificate that the roster holds, or nothing is
#         sent.
# Rule 4: no caller waits for a node that the detector calls failed. The kernel of a frozen process
#         keeps its connections open, and accepts new ones. Calls in progress end with the
#         detector's verdict. A later call has FAILED_CONNECT_S to find that the verdict was wrong.
# Rule 5: a connection that outlasts its node's failure is replaced when the node is back. TCP has
#         backed off meanwhile, and may send nothing for as long again as the network was down.
from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from ssl import SSLContext
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import IdunnoError, Unauthenticated, Unavailable
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.wire.calls import Actor, Caller, Empty, Lane, Method, Stream
from idunno.wire.client_session import ClientStream, Connection
from idunno.wire.connection import mtu_probing_s
from idunno.wire.rpc import connect_tcp

log = logging.getLogger("idunno.wire")

CONNECT_S: Final = 5.0
"""For TCP, TLS and greeting together. A slow board needs well under one second."""
FAILED_CONNECT_S: Final = 0.5
"""The same for a node that has failed. All callers share it during one attempt to connect. If the
node lives after all, milliseconds are enough."""
BACKOFF_FIRST_S: Final = 0.1
BACKOFF_MAX_S: Final = 2.0
"""A node that came back is reached within this time. Asking a dead one costs the network 0.5
packets/s."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where a node listens, and the SHA-256 of its certificate, as the roster says."""

    host: str
    port: int
    fingerprint: bytes


class PeerPool:
    """calls.Peers."""

    def __init__(
        self,
        resolve: Callable[[NodeId], Endpoint | None],
        ssl_context: Callable[[], SSLContext | None],
        *,
        me: NodeId | None = None,
        local: Caller | None = None,
        slowdown: int = 1,
    ) -> None:
        """`resolve` gives the endpoint of a node in the roster, and None for others. `local` is
        what to(me) returns (LocalCaller). `slowdown`: the factor for CONNECT_S."""
        self._slowdown = slowdown
        self._resolve, self._ssl_context = resolve, ssl_context
        self._me, self._local = me, local
        self._lines: dict[tuple[NodeId, Lane], _Line] = {}
        self._lost: list[Callable[[NodeId, Lane], None]] = []
        self.refused: list[Callable[[NodeId], None]] = []
        """Called with a node that shows no certificate of ours, or does not know ours."""
        self.vacant: list[Callable[[NodeId], None]] = []
        """Called with a node where nothing listens: its machine refused the connection."""
        self.connected: list[Callable[[NodeId], None]] = []
        """Called with a node to which a connection was made."""
        self.stalled: list[Callable[[NodeId], None]] = []
        """Called with a node to which a stream has stalled, or that did not accept a connection."""
        self._closed = False
        self._failed: dict[NodeId, Connection | None] = {}  # with the connection that consensus has kept
        self.tasks = Tasks()

    def to(self, node: NodeId, lane: Lane = Lane.CALLS) -> Caller:
        if node == self._me and self._local is not None:
            return self._local
        return _PeerCaller(self, node, lane)

    def lost(self, callback: Callable[[NodeId, Lane], None]) -> None:
        """Call `callback` whenever an established connection is gone, whichever side cut it, unless
        the pool itself is closing."""
        self._lost.append(callback)

    def mark_failed(self, node: NodeId) -> None:
        """The detector has given this node up (rule 4). Consensus keeps its connection, because it
        has time limits of its own."""
        line = self._lines.get((node, Lane.CONSENSUS))
        self._failed[node] = line.connection if line is not None else None
        self.reset(node)

    def reset(self, node: NodeId) -> None:
        """End the calls to this node. Later ones get new connections, without TCP's back-off."""
        self._cut(node, Lane.CALLS, Lane.BULK)

    def mark_active(self, node: NodeId) -> None:
        """The detector gets messages from this node, again or for the first time (rule 5)."""
        kept, line = self._failed.pop(node, None), self._lines.get((node, Lane.CONSENSUS))
        if kept is not None and line is not None:
            line.replace(kept)

    def mtu_probing_s(self) -> float:
        """The extra time to allow for a new connection."""
        return mtu_probing_s()

    def bulk_moved_s(self, node: NodeId) -> float:
        """The loop time when bulk data last moved on the connection to this node."""
        line = self._lines.get((node, Lane.BULK))
        traffic = line.connection.traffic if line is not None and line.connection is not None else None
        return -math.inf if traffic is None else traffic.moved_s

    def has_failed(self, node: NodeId) -> bool:
        return node in self._failed

    def drop(self, node: NodeId) -> None:
        """Cut all connections to a node that is removed, and forget its back-off. A later call
        connects again."""
        self._failed.pop(node, None)
        self._cut(node, *Lane)

    def _cut(self, node: NodeId, *lanes: Lane) -> None:
        for lane in lanes:
            line = self._lines.pop((node, lane), None)
            if line is not None:
                line.drop()

    def keep_ready(self, node: NodeId, lane: Lane) -> None:
        """Begin to connect, unless connected or waiting for the next attempt. This is for callers
        that cannot wait for a handshake later."""
        with contextlib.suppress(Unavailable):
            line = self.line(node, lane)
            if line.connection is None:
                line.begin()

    @contextlib.asynccontextmanager
    async def separate(self, node: NodeId, timeout_s: float) -> AsyncIterator[Caller]:
        """A new connection that no other caller uses. Raises as `connect_tcp` does."""
        connection = await self.connect(node, self.endpoint(node), timeout_s)
        try:
            yield connection
        finally:
            self.tasks.begin(connection.close(), f"leave {node}")  # this takes seconds if data is stuck

    async def close(self) -> None:
        """Close all connections. Calls raise Unavailable from now on."""
        self._closed = True
        lines = list(self._lines.values())
        self._lines.clear()
        for line in lines:
            line.drop()
        await self.tasks.ended()

    # -- for callers -------------------------------------------------------------------------------

    def line(self, node: NodeId, lane: Lane) -> _Line:
        """Raises Unavailable for a node that is not in the roster."""
        if self._closed:
            raise Unavailable("this node is stopping")
        line = self._lines.get((node, lane))
        if line is None:
            self.endpoint(node)
            line = self._lines[node, lane] = _Line(self, node, lane)
        return line

    def endpoint(self, node: NodeId) -> Endpoint:
        endpoint = self._resolve(node)
        if endpoint is None:
            raise Unavailable(f"node {node} is not in the roster: it was removed, or this node does not know it yet")
        return endpoint

    def is_at(self, node: NodeId, endpoint: Endpoint | None) -> bool:
        """Whether the roster still has the node at this endpoint: it may have been started
        elsewhere in the meantime."""
        return endpoint is not None and self._resolve(node) == endpoint

    async def connect(self, node: NodeId, endpoint: Endpoint, timeout_s: float | None = None) -> Connection:
        def expect(fingerprint: bytes) -> None:
            if fingerprint != endpoint.fingerprint:
                raise Unauthenticated(
                    f"{endpoint.host}:{endpoint.port} shows the certificate of a node other than "
                    f"{node}: another machine may have its address now"
                )

        context = self._ssl_context()
        check = None if context is None else expect
        timeout_s = timeout_s or self._slowdown * CONNECT_S + self.mtu_probing_s()
        return await connect_tcp(endpoint.host, endpoint.port, context, expect=check, timeout_s=timeout_s)

    def tell(self, callbacks: list[Callable[[NodeId], None]], node: NodeId) -> None:
        if not self._closed:
            for callback in callbacks:
                callback(node)

    def tell_lost(self, node: NodeId, lane: Lane) -> None:
        if not self._closed:
            for callback in self._lost:
                callback(node, lane)


class _Line:
    """The way to one node on one lane: a connection, the attempt to make one, or the wait before
    the next attempt."""

    def __init__(self, pool: PeerPool, node: NodeId, lane: Lane) -> None:
        self._pool, self._node, self._lane = pool, node, lane
        self.connection: Connection | None = None
        self._attempt: asyncio.Task[None] | None = None
        self._dropped = False
        self._error: IdunnoError | None = None  # of the last attempt
        self._logged = ""  # why there is no connection: said once, or a dead node would fill the log
        # Loop times: when the last attempt began, and when the next one may begin at the earliest.
        self._begun_s = self._not_before = 0.0
        self._backoff_s = BACKOFF_FIRST_S

    async def ready(self, timeout_s: float) -> Connection:
        """The connection, made if need be. Raises Unavailable with the node's name and the last
        error."""
        if self.connection is None:
            attempt = self.begin()
            if attempt is not None:
                if self._pool.has_failed(self._node):
                    since_s = asyncio.get_running_loop().time() - self._begun_s
                    timeout_s = min(timeout_s, FAILED_CONNECT_S - since_s)
                await asyncio.wait([attempt], timeout=max(0.0, timeout_s))
        if self.connection is None:
            failed = self._pool.has_failed(self._node)
            why = self._error or ("it has failed" if failed else f"no connection within {timeout_s:g} s")
            raise Unavailable(f"node {self._node} cannot be reached: {why}")
        return self.connection

    def begin(self) -> asyncio.Task[None] | None:
        """The attempt in progress. Begins one if there is none. None: the back-off of the last one
        is not over."""
        loop = asyncio.get_running_loop()
        if self._attempt is None and not self._dropped and loop.time() >= self._not_before:
            self._error, self._begun_s = None, loop.time()
            self._attempt = self._pool.tasks.begin(self._connect(), f"connect to {self._node}")
        return self._attempt

    def drop(self) -> None:
        self._dropped = True
        self._error = Unavailable("the connection was dropped: the node is removed or failed, or its link has changed")
        if self._attempt is not None:
            self._attempt.cancel()
        if self.connection is not None:
            self._pool.tasks.begin(self.connection.close(), f"leave {self._node}")

    def replace(self, old: Connection) -> None:
        """Connect again, if `old` is still in use. It is not reported as lost: that would make a
        follower stand for election against a leader that lives."""
        if self.connection is old:
            self.connection = None
            old.on_lost.remove(self._gone)
            self._pool.tasks.begin(old.close(), f"leave {self._node}")
            self.begin()

    async def _connect(self) -> None:
        endpoint: Endpoint | None = None
        try:
            endpoint = self._pool.endpoint(self._node)
            connection = await self._pool.connect(self._node, endpoint)
        except IdunnoError as error:
            self._error = error
            self._not_before = asyncio.get_running_loop().time() + self._backoff_s
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_MAX_S)
            if isinstance(error, Unauthenticated):
                self._pool.tell(self._pool.refused, self._node)
            elif isinstance(error.__cause__, ConnectionRefusedError) and self._pool.is_at(self._node, endpoint):
                self._pool.tell(self._pool.vacant, self._node)
            else:
                self._pool.tell(self._pool.stalled, self._node)
            if self._logged != str(error):
                self._logged = str(error)
                log.info("no connection", extra={"node": self._node, "lane": self._lane.value, "error": str(error)})
        else:
            if connection.closed:
                self._error = Unavailable("the connection was lost at once")
                return
            self.connection, self._backoff_s, self._logged = connection, BACKOFF_FIRST_S, ""
            connection.on_lost.append(self._gone)
            connection.on_stall = lambda: self._pool.tell(self._pool.stalled, self._node)
            self._pool.tell(self._pool.connected, self._node)
        finally:
            self._attempt = None

    def _gone(self) -> None:
        self.connection = None
        self._error = Unavailable("the connection was lost")
        self._pool.tell_lost(self._node, self._lane)


class _PeerCaller:
    """calls.Caller to one node on one lane."""

    __slots__ = ("_lane", "_node", "_pool")

    def __init__(self, pool: PeerPool, node: NodeId, lane: Lane) -> None:
        self._pool, self._node, self._lane = pool, node, lane

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> A:
        connection, left_s = await self.connected(timeout_s)
        return await connection.call(method, request, timeout_s=left_s, body=body, actor=actor)

    async def call_with_body[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> tuple[A, bytes]:
        connection, left_s = await self.connected(timeout_s)
        return await connection.call_with_body(method, request, timeout_s=left_s, body=body, actor=actor)

    def open[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, actor: Actor | None = None
    ) -> Stream[A]:
        return ClientStream(self.connected, method, request, timeout_s, actor)

    def notify[Q: msgspec.Struct](self, method: Method[Q, Empty], request: Q | msgspec.Raw, body: Buffer = b"") -> bool:
        try:
            line = self._pool.line(self._node, self._lane)
        except Unavailable:
            return False
        if line.connection is None:
            line.begin()
            return False
        return line.connection.notify(method, request, body)

    async def connected(self, timeout_s: float) -> tuple[Connection, float]:
        """The connection, and what is left of the time."""
        line = self._pool.line(self._node, self._lane)
        if line.connection is not None:
            return line.connection, timeout_s
        loop = asyncio.get_running_loop()
        begun = loop.time()
        connection = await line.ready(timeout_s)
        return connection, timeout_s - (loop.time() - begun)
