# The server with real sockets and loops: what a transport without a network cannot show.
from __future__ import annotations

import asyncio
import socket
import time

import pytest

from idunno.gateway.http.request import Handler, Request
from idunno.gateway.http.server import Server

LOOPS = pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


def route(request: Request) -> Handler:
    if request.target == b"/later":
        return lambda request: asyncio.get_running_loop().call_later(0.05, request.respond, b"late")  # type: ignore
    return lambda request: request.respond(b"x" * int(request.headers.get(b"size", 2)))


async def start() -> tuple[Server, int]:
    server = Server(route, time.time, connections_max=100)
    listener = socket.create_server(("127.0.0.1", 0))
    await server.listen(listener)
    return server, listener.getsockname()[1]


@LOOPS
async def test_half_closed_clients_get_their_response(loop: str) -> None:
    server, port = await start()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(GET.replace(b"/ ", b"/later "))
    writer.write_eof()
    answer = await reader.read()
    assert (answer[:12], answer[-8:]) == (b"HTTP/1.1 200", b"\r\n\r\nlate")
    writer.close()
    await server.close(1)


@LOOPS
async def test_a_client_that_closes_takes_its_request_back(loop: str) -> None:
    left = asyncio.Event()
    server = Server(lambda _: lambda request: setattr(request, "on_disconnect", left.set), time.time, connections_max=1)
    listener = socket.create_server(("127.0.0.1", 0))
    await server.listen(listener)
    with socket.create_connection(listener.getsockname()) as client:
        client.sendall(GET)
    async with asyncio.timeout(30):
        await left.wait()
    await server.close(1)


@LOOPS
@pytest.mark.sampled
async def test_the_end_waits_for_answers_and_not_for_idle_clients(loop: str) -> None:
    server, port = await start()
    idle_reader, idle_writer = await asyncio.open_connection("127.0.0.1", port)
    idle_writer.write(GET)
    await idle_reader.readuntil(b"xx")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(GET + GET.replace(b"/ ", b"/later "))
    await reader.readuntil(b"xx")
    await server.close(10)
    assert (await reader.read()).endswith(b"\r\n\r\nlate")
    assert not await idle_reader.read()
    for each in (idle_writer, writer):
        each.close()


@LOOPS
async def test_a_client_that_never_reads_is_not_served_for_ever(loop: str) -> None:
    server, port = await start()
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1024)
    writer.write(GET.replace(b"Host", b"Size: 10000000\r\nHost") * 3)
    await reader.readuntil(b"\r\n\r\n")
    await server.close(0.1)
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
        await reader.readexactly(31_000_000)
    writer.close()


@LOOPS
@pytest.mark.sampled
async def test_a_refused_upload_hears_why(loop: str) -> None:
    """Though it has sent more than fits into the sockets' buffers."""
    server, port = await start()

    def upload() -> bytes:
        with socket.create_connection(("127.0.0.1", port), timeout=10) as client:
            client.sendall(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999\r\n\r\n")
            client.sendall(b"x" * 20_000_000)
            return client.recv(1000)

    assert (await asyncio.to_thread(upload)).startswith(b"HTTP/1.1 413 ")
    await server.close(3)
