# Listens over TCP and UDP. At "::" that includes IPv4.
#
# Why: asyncio's TCP servers at "::" accept only IPv6, while its UDP endpoints accept what the
#      machine's settings say. A node that hears only half of its peers would be called dead by the
#      others.
from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any, Final

ALL: Final = "::"
"""All addresses of the machine, of both families."""


async def serve_tcp(
    protocol: Callable[[], asyncio.BaseProtocol], host: str, port: int, **options: Any
) -> asyncio.Server:
    """`options` are those of `create_server`. Raises OSError if the port is not available."""
    loop = asyncio.get_running_loop()
    if host == ALL:
        return await loop.create_server(protocol, sock=_at_all(port, socket.SOCK_STREAM), **options)
    return await loop.create_server(protocol, host, port, **options)


async def open_udp[P: asyncio.DatagramProtocol](
    protocol: Callable[[], P], host: str, port: int
) -> tuple[asyncio.DatagramTransport, P]:
    """Raises OSError if the port is not available."""
    loop = asyncio.get_running_loop()
    if host == ALL:
        return await loop.create_datagram_endpoint(protocol, sock=_at_all(port, socket.SOCK_DGRAM))
    return await loop.create_datagram_endpoint(protocol, local_addr=(host, port))


def _at_all(port: int, kind: socket.SocketKind) -> socket.socket:
    made = socket.socket(socket.AF_INET6, kind)
    try:
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        # A node that starts again need not wait then for connections of its last process.
        if kind == socket.SOCK_STREAM:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind((ALL, port))
    except BaseException:
        made.close()
        raise
    return made
