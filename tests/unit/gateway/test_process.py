"""A client that has connected before the gateway's start."""

import asyncio
import random
import socket
from unittest.mock import Mock

import pytest

from idunno.gateway.control.messages import Address, Drain, Listen, Routes
from idunno.gateway.process import Process

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(("routes_follow", "status"), [(True, b"404"), (False, b"503")])
async def test_a_waiting_client_is_refused_only_if_the_node_has_not_caught_up(routes_follow, status):
    loop = asyncio.get_running_loop()
    process = Process(loop, Mock(rng=random.Random(0)), loop.time)
    listener = socket.create_server(("127.0.0.1", 0))
    reader, writer = await asyncio.open_connection(*listener.getsockname())
    writer.write(b"GET /v2/models/m HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    process.listen(Listen("n1", [], [Address()], routes_follow=routes_follow), [listener])
    if routes_follow:
        for _ in range(100):  # many more turns than a response takes
            await asyncio.sleep(0)
        process.handle(Routes([], [], is_caught_up=True), memoryview(b""))
    response = await reader.read()
    writer.close()
    process.handle(Drain(1, 1), memoryview(b""))
    await process.ended.wait()
    assert response.split()[1] == status
