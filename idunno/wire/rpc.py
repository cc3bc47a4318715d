# The entry point to remote calls: a Server to register handlers with, and ways to connect to one.
#
# Rule 1: connecting ends in an admitted Connection, or in an error that says which side refused
#         what. Nothing is left behind.
# Rule 2: the other side is checked (TLS under the CA, then `expect`) before anything is sent to it.
from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

from idunno.base.errors import Unauthenticated, Unavailable
from idunno.base.os_errors import reason
from idunno.wire.client_session import Connection
from idunno.wire.connection import CLOSE_S, Wire
from idunno.wire.frames import FrameDecoder
from idunno.wire.loopback import LocalCaller
from idunno.wire.server import Limits, Server, peer_fingerprint, short_path

__all__ = ["Connection", "Limits", "LocalCaller", "Server", "connect_socket", "connect_tcp", "connect_unix"]


async def connect_tcp(
    host: str,
    port: int,
    ssl_context: ssl.SSLContext | None,
    *,
    expect: Callable[[bytes], None] | None = None,
    timeout_s: float,
) -> Connection:
    """A connection to a node. `expect` gets the SHA-256 of its certificate and raises
    Unauthenticated if that is wrong.

    Raises Unavailable (no response in time), Unauthenticated (either side refused the other), or
    the error that the node sent.
    """

    def admit(transport: asyncio.BaseTransport) -> None:
        connection.fingerprint = peer_fingerprint(transport)
        if expect is not None:
            expect(connection.fingerprint or b"")

    connection = Connection(f"{host}:{port}", admit=admit)
    times: dict[str, Any] = {}
    if ssl_context is not None:
        times = {"ssl_handshake_timeout": timeout_s, "ssl_shutdown_timeout": CLOSE_S}
    create = partial(asyncio.get_running_loop().create_connection, host=host, port=port, ssl=ssl_context, **times)
    return await admitted(connection, create, timeout_s)


async def connect_unix(path: str, timeout_s: float) -> Connection:
    """A connection to the node whose Unix socket is at `path`, of any length. Raises as connect_tcp
    does."""

    async def create(protocol: Callable[[], Wire]) -> None:
        with short_path(path) as short:
            await asyncio.get_running_loop().create_unix_connection(protocol, short)

    return await admitted(Connection(path), create, timeout_s)


async def connect_socket(connected: socket.socket, where: str, timeout_s: float) -> Connection:
    """A connection over a socket that `Server.serve_socket` has the other end of. Raises as
    connect_tcp does."""
    create = partial(asyncio.get_running_loop().create_unix_connection, sock=connected)
    return await admitted(Connection(where), create, timeout_s)


async def admitted(
    connection: Connection, create: Callable[[Callable[[], Wire]], Awaitable[object]], timeout_s: float
) -> Connection:
    """`connection`, once `create` has made its transport and the other side has admitted it."""
    where, wire = connection.label, Wire(connection, FrameDecoder(), hold_reading=False)
    try:
        with ExitStack() as on_failure:
            on_failure.callback(wire.abort)
            async with asyncio.timeout(timeout_s):
                await create(lambda: wire)
                await connection.ready()
            on_failure.pop_all()
    except TimeoutError:
        raise Unavailable(
            f"{where} did not respond within {timeout_s:g} s: is the node running and reachable?"
        ) from None
    except ssl.SSLError as error:
        raise Unauthenticated(
            f"{where} is not a node of this cluster, or does not accept this certificate: {error.reason}"
        ) from None
    except OSError as error:
        # With this cause the caller can tell two cases from silence: nothing listens there, or the
        # socket went with its node.
        cause = error if isinstance(error, (ConnectionRefusedError, FileNotFoundError)) else None
        step = "" if error.errno == errno.EMFILE else "; is the node running?"
        raise Unavailable(f"cannot reach {where}: {reason(error)}{step}") from cause
    except ValueError:  # a host with an empty or too long part, a path with a zero byte
        raise Unavailable(f"cannot reach {where}: this is not a valid host name") from None
    return connection
