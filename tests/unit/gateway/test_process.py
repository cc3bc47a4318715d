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


async def test_a_stop_waits_longer_for_a_body_that_is_on_its_way(monkeypatch):
    monkeypatch.setattr("idunno.gateway.process.LAST_WORDS_S", 0.01)
    loop = asyncio.get_running_loop()
    process = Process(loop, Mock(rng=random.Random(0)), loop.time)
    listener = socket.create_server(("127.0.0.1", 0))
    process.listen(Listen("n1", [], [Address()]), [listener])
    process.handle(Routes([], [], is_caught_up=True), memoryview(b""))
    reader, writer = await asyncio.open_connection(*listener.getsockname())
    writer.write(b"POST /models/m HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n")
    await reader.readuntil(b"\r\n\r\n")
    process.handle(Drain(0.02, 60), memoryview(b""))
    ended = asyncio.create_task(process.ended.wait())
    assert not (await asyncio.wait([ended], timeout=0.2))[0]
    writer.write(b"1")
    assert (await reader.read()).split()[1] == b"404"
    writer.close()
    await ended
