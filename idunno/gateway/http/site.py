# The state that all connections of an HTTP server share.
from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from idunno.base.errors import IdunnoError
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.request import JSON, Request, Router, Siblings, refusal

if TYPE_CHECKING:
    from idunno.gateway.access.core.keys import KeyState
    from idunno.gateway.http.heads import Head


class Served(Protocol):
    """A connection of any protocol, as its server sees it."""

    @property
    def is_transferring(self) -> bool:
        """Whether a body is on its way, in either direction."""

    def check_timeouts(self) -> None: ...
    def shut_down(self) -> None: ...
    def abort(self) -> None: ...


class Site:
    """What all connections of a server share."""

    def __init__(self, router: Router, memory: Memory, clock: Callable[[], float] = time.monotonic) -> None:
        self.router, self.memory, self.clock = router, memory, clock
        self.connections: set[Served] = set()
        self.connections_max = 0
        self.sockets = 0  # the connections that have become WebSockets
        self.streams = 0  # of the HTTP/2 connections at apps' hosts
        self.errors = Counter[int]()  # responses, by their status
        self.refusal: Callable[[IdunnoError], tuple[int, bytes, bytes]] = refusal
        # A prefix of paths with errors of their own, which have further headers.
        self.below: tuple[bytes, Callable[[Request, IdunnoError], tuple[int, bytes, bytes, bytes]]] | None = None
        self.upload_path: bytes | None = None  # its handler reads a large POST while it arrives, and limits it
        self.is_app_host: Callable[[bytes], bool] = lambda host: False  # at such a Host, that path is the app's
        self.store_durable: Callable[[Any], None] | None = None  # stores a prediction as a durable request
        self.origins: frozenset[bytes] = frozenset()  # whose pages may read responses
        self.heads: dict[bytes, Head] = {}  # the cache of parsed heads
        self.siblings: dict[bytes, Siblings] = {}  # of those heads, by their bytes without Content-Length
        self.needs_key = False  # other machines reach it, over TLS or through a proxy
        self.is_key_valid: Callable[[KeyState], bool] = lambda key: True
        self.is_public = False  # strangers may send bodies, so no memory is reserved for what they only announce
        self.problem, self.has_quorum = "", True  # as in the node's Readiness
        self.is_unready = False  # the node stops soon: all is served, but no connection is kept alive
        self.is_stopping = False  # no connection is accepted any more
        self.drained = asyncio.Event()  # set when a stopping server has no connection left
        self.set_time(0.0, "")

    def remove(self, connection: Served) -> None:
        self.connections.discard(connection)
        if self.is_stopping and not self.connections:
            self.drained.set()

    def takes_upload(self, request: Request) -> bool:
        """Whether the request is for `upload_path`."""
        path = request.target.partition(b"?")[0].rstrip(b"/")
        if request.method != b"POST" or path != self.upload_path or b"content-encoding" in request.headers:
            return False
        return not self.is_app_host(request.headers.get(b"host", b""))

    def forget_heads(self) -> None:
        """Route the next requests again, also on open connections."""
        self.heads.clear()
        self.siblings.clear()

    def set_time(self, now: float, date: str) -> None:
        """`now`: the loop's time, accurate to SWEEP_S. `date`: the Date header."""
        self.now, self.date = now, b"date: %b\r\n" % date.encode()
        self.common = b"x-content-type-options: nosniff\r\n" + self.date
        self.ok_prefix = b"HTTP/1.1 200 OK\r\ncontent-type: %b\r\n%bcontent-length: " % (JSON, self.common)
