"""A connection that its server resets. uvloop then reports only one event."""

import asyncio
import socket
import struct

import pytest

from idunno.runtimes.web.container.connection import Broken, connect
from tests.support import loops


def test_a_response_that_arrives_together_with_a_reset_fails_at_once():
    async def ask(listener):
        connection = await connect(listener.getsockname())
        asking = asyncio.create_task(connection.ask(b"GET / HTTP/1.1\r\n\r\n"))
        await asyncio.sleep(0)
        with listener.accept()[0] as server:
            server.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab")
            server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await asking
        assert connection.take() == b"ab"
        with pytest.raises(Broken):
            await connection.wait_for_body()
        assert connection.was_reset

    with socket.create_server(("127.0.0.1", 0)) as listener:
        loops.run(ask(listener), "uvloop", timeout_s=10)
