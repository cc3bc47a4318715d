"""A connection that its server resets. uvloop reports that only once."""

import asyncio
import socket
import struct

import pytest

from idunno.runtimes.web.container.connection import connect
from tests.support import loops


@pytest.mark.parametrize(("length", "is_complete"), [(2, True), (5, False)])
def test_a_reset_is_seen_behind_a_response(length, is_complete):
    async def ask(listener):
        connection = await connect(listener.getsockname())
        asking = asyncio.create_task(connection.ask(b"GET / HTTP/1.1\r\n\r\n"))
        await asyncio.sleep(0)
        with listener.accept()[0] as server:
            server.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\nab" % length)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await asking
        await connection.wait_closed()
        return connection.take(), connection.is_complete, connection.is_reusable

    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert loops.run(ask(listener), "uvloop", timeout_s=10) == (b"ab", is_complete, False)
