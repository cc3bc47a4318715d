"""Connections with small packets, which work on a link that loses full-size ones.

They only serve to diagnose such a link. Other traffic must not hide the fault (decision 117).
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from idunno.wire.connection import CLOSE_S, Wire
from idunno.wire.rpc import Connection, admitted
from idunno.wire.server import peer_fingerprint

SMALL_PACKET_BYTES: Final = 576
"""Every IPv4 host must accept this size."""


def header_bytes(family: int) -> int:
    """Of IP and TCP, without options."""
    return 60 if family == socket.AF_INET6 else 40


async def open_socket(host: str, port: int, packet_bytes: int | None) -> socket.socket:
    """A connected socket whose packets have at most that size, both ways. None: the usual size.
    Raises OSError, and UnicodeError for an invalid name."""
    *others, last = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for family, _, _, _, address in others:
        try:
            return await _open(family, address, packet_bytes)
        except OSError:
            continue  # the error of the last address is reported
    return await _open(last[0], last[4], packet_bytes)


async def _open(family: int, address: tuple[object, ...], packet_bytes: int | None) -> socket.socket:
    with ExitStack() as on_failure:
        made = on_failure.enter_context(socket.socket(family, socket.SOCK_STREAM))
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if packet_bytes is not None and sys.platform == "linux":  # there, the peer is told the limit too
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, packet_bytes - header_bytes(family))
        await asyncio.get_running_loop().sock_connect(made, address)
        on_failure.pop_all()
    return made


async def connect_narrow(host: str, port: int, ssl_context: ssl.SSLContext | None, *, timeout_s: float) -> Connection:
    """Like `connect_tcp`, with small packets. The caller checks the connection's `fingerprint`."""

    def admit(transport: asyncio.BaseTransport) -> None:
        connection.fingerprint = peer_fingerprint(transport)

    async def create(protocol: Callable[[], Wire]) -> None:
        loop, opened = asyncio.get_running_loop(), await open_socket(host, port, SMALL_PACKET_BYTES)
        if ssl_context is None:
            await loop.create_connection(protocol, sock=opened)
        else:
            await loop.create_connection(
                protocol, sock=opened, ssl=ssl_context, server_hostname=host, ssl_shutdown_timeout=CLOSE_S
            )

    connection = Connection(f"{host}:{port}", admit=admit)
    return await admitted(connection, create, timeout_s)
