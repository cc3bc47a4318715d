# An HTTP server: its listening sockets, connections and shutdown.
from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from email.utils import formatdate
from functools import partial
from ssl import SSLContext
from typing import Any, Final, cast

from idunno.gateway.control.messages import Readiness
from idunno.gateway.http import config
from idunno.gateway.http.connection import Connection
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.output import PIECE_BYTES
from idunno.gateway.http.request import Router
from idunno.gateway.http.site import Site

BACKLOG: Final = 1024
ACCEPTORS: Final = 8
"""Copies of a listening socket. The loop takes one connection from each in a turn, and under load a
turn is so long that with a single one new clients would wait for seconds."""
TLS_SHUTDOWN_S: Final = 7 * 86_400.0
"""At this timeout, TLS discards what is unsent. A connection's own checks end it (output.py)."""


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
        options: dict[str, Any] = {"protocol_factory": partial(self._connection, self._site)}
        if tls is not None:
            options = {"ssl": tls, "ssl_handshake_timeout": config.SLOW_S, "ssl_shutdown_timeout": TLS_SHUTDOWN_S}
            options["protocol_factory"] = partial(_TlsStart, self._choose_protocol)
        for copy in [listener, *(listener.dup() for _ in range(ACCEPTORS - 1))]:
            self._servers.append(await loop.create_server(sock=copy, backlog=BACKLOG, **options))

    def is_app_host(self, name: str) -> bool:
        return self._site.is_app_host(name.encode())

    @property
    def is_transferring(self) -> bool:
        """Whether a body is on its way from or to a client."""
        return any(connection.is_transferring for connection in self._site.connections)

    def _choose_protocol(self, negotiated: str | None) -> asyncio.Protocol:
        """For a connection whose TLS handshake has agreed on this protocol."""
        return self._connection(self._site)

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
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    await self._drain()
        finally:  # also if it is cancelled: the end of the process would look like that of a body
            for connection in list(site.connections):
                connection.abort()
            if self._timer is not None:
                self._timer.cancel()

    async def _drain(self) -> None:
        site = self._site
        if site.connections or site.needs_key:  # one in its TLS handshake is not listed yet
            await asyncio.sleep(config.LAST_REQUEST_S)
        for connection in list(site.connections):
            connection.shut_down()
        while site.connections:
            site.drained.clear()
            await site.drained.wait()

    def _sweep(self, loop: asyncio.AbstractEventLoop) -> None:
        self._site.set_time(loop.time(), formatdate(self._wall_time(), usegmt=True))
        self._timer = loop.call_later(config.SWEEP_S, self._sweep, loop)
        for connection in list(self._site.connections):
            connection.check_timeouts()


class _TlsStart(asyncio.Protocol):
    """Gives a connection to the protocol that its handshake has agreed on."""

    def __init__(self, choose: Callable[[str | None], asyncio.Protocol]) -> None:
        self._choose = choose

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        protocol = self._choose(transport.get_extra_info("ssl_object").selected_alpn_protocol())
        transport.set_protocol(protocol)
        cast(asyncio.Transport, transport).set_write_buffer_limits(PIECE_BYTES // 2)  # the default is 512 KiB
        protocol.connection_made(transport)
