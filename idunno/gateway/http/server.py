# An HTTP server: its listening sockets, connections and shutdown.
from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from email.utils import formatdate
from ssl import SSLContext
from typing import Any, Final

from idunno.gateway.control.messages import Readiness
from idunno.gateway.http import config
from idunno.gateway.http.connection import Connection
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.request import Router
from idunno.gateway.http.site import Site

BACKLOG: Final = 1024
ACCEPTORS: Final = 8
"""Copies of a listening socket. The loop takes one connection from each in a turn, and under load a
turn is so long that with a single one new clients would wait for seconds."""


class Server:
    """`wall_time`: seconds since 1970, for the header `date`."""

    def __init__(
        self,
        router: Router,
        wall_time: Callable[[], float],
        connections_max: int,
        bytes_max: int = config.MEMORY_BYTES_MAX,
    ) -> None:
        self._site = Site(router, Memory(bytes_max))
        self._site.connections_max = connections_max
        self._wall_time = wall_time
        self._connection: Callable[[Site], asyncio.Protocol] = Connection
        self._servers: list[asyncio.Server] = []
        self._timer: asyncio.TimerHandle | None = None

    async def listen(self, listener: socket.socket, tls: SSLContext | None = None) -> None:
        """Serve on a socket that is bound already."""
        loop = asyncio.get_running_loop()
        if self._timer is None:
            self._sweep(loop)
        times: dict[str, Any] = (
            {} if tls is None else {"ssl_handshake_timeout": config.SLOW_S, "ssl_shutdown_timeout": config.LINGER_S}
        )
        for copy in [listener, *(listener.dup() for _ in range(ACCEPTORS - 1))]:
            made = await loop.create_server(
                lambda: self._connection(self._site), sock=copy, backlog=BACKLOG, ssl=tls, **times
            )
            self._servers.append(made)

    def set_readiness(self, readiness: Readiness) -> None:
        self._site.is_unready = readiness.is_stopping
        self._site.problem, self._site.has_quorum = readiness.problem, readiness.has_quorum

    async def close(self, within_s: float) -> None:
        """Accept no new requests, serve those that have begun to arrive, and close all
        connections."""
        site = self._site
        site.is_unready = site.is_stopping = True
        for server in self._servers:
            server.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                if site.connections or site.needs_key:  # one in its TLS handshake is not listed yet
                    await asyncio.sleep(config.LAST_REQUEST_S)
                for connection in list(site.connections):
                    connection.shut_down()
                while site.connections:
                    site.drained.clear()
                    await site.drained.wait()
        for connection in list(self._site.connections):
            connection.abort()
        if self._timer is not None:
            self._timer.cancel()

    def _sweep(self, loop: asyncio.AbstractEventLoop) -> None:
        self._site.set_time(loop.time(), formatdate(self._wall_time(), usegmt=True))
        for connection in list(self._site.connections):
            connection.check_timeouts()
        self._timer = loop.call_later(config.SWEEP_S, self._sweep, loop)
