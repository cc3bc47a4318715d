"""Written is not sent: real sockets with small buffers, plain and with TLS."""

import asyncio
import random
import socket
import ssl
import time
from contextlib import asynccontextmanager

import pytest

from idunno.gateway.http import config, output
from idunno.gateway.http.request import PUBLIC_HOST
from idunno.gateway.http.server import Server
from idunno.gateway.http.tls import own_context

pytestmark = [pytest.mark.parametrize("loop", ["uvloop"]), pytest.mark.parametrize("has_tls", [False, True])]
BODY = random.Random(0).randbytes(8_000_000)
TLS = own_context()[0]


class Front:
    """A server, whose time only the test moves. It answers /SIZE, and keeps /later."""

    def __init__(self, has_tls):
        self.has_tls, self.kept, self.clients = has_tls, [], []
        self.server = Server(self._route, time.time, 100)
        self.site, self.listener = self.server._site, socket.create_server(("127.0.0.1", 0))

    def _route(self, request):
        request.headers[PUBLIC_HOST] = b""
        if request.target == b"/later":
            return self.kept.append
        return lambda request: request.respond(BODY[: int(request.target[1:])])

    async def get(self, path, version="1.1", header="host: x"):
        """A client whose request the server has read."""
        client = await asyncio.to_thread(self._connect)
        self.clients.append(client)
        kept = len(self.kept)
        client.sendall(f"GET {path} HTTP/{version}\r\nhost: x\r\n{header}\r\n\r\n".encode())
        if path == "/later":
            await until(lambda: len(self.kept) > kept)
        else:
            assert await asyncio.to_thread(client.recv, 1) == b"H"
        return client

    def _connect(self):
        client = socket.socket()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        client.settimeout(30)
        client.connect(self.listener.getsockname())
        return (
            ssl._create_unverified_context().wrap_socket(client, suppress_ragged_eofs=False) if self.has_tls else client
        )

    async def wait(self, seconds):
        for passed in (0, seconds):
            self.site.set_time(self.site.now + passed, "")
            for connection in list(self.site.connections):
                connection.check_timeouts()
            await asyncio.sleep(0)

    async def wait_until(self, condition, step_s):
        """The kernel may still move some bytes, which restarts a timeout."""
        async with asyncio.timeout(30):
            while not condition():
                await self.wait(step_s)


@asynccontextmanager
async def serving(has_tls):
    front = Front(has_tls)
    await front.server.listen(front.listener, TLS if has_tls else None)
    front.server._timer.cancel()
    try:
        yield front
    finally:
        for client in front.clients:
            client.close()
        await front.server.close(0)
    await until(lambda: not (front.site.connections or front.site.memory.used))


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - the kernel has no event for these
            await asyncio.sleep(0.002)


async def read(client, size=-1):
    def receive():
        data = bytearray()
        while len(data) != size and (piece := client.recv(size - len(data) if size > 0 else 1 << 20)):
            data += piece
        return data

    return await asyncio.to_thread(receive)


@pytest.mark.parametrize("size", [100_000, len(BODY)], ids=["in the kernel", "in the gateway"])
@pytest.mark.parametrize("end", ["close", "idle", "stop"])
async def test_a_reader_that_pauses_gets_all(loop, has_tls, size, end):
    async with serving(has_tls) as front:
        client, data = await front.get(f"/{size}", header="connection: close" if end == "close" else "a: b"), b""
        if end == "stop":
            next(iter(front.site.connections)).shut_down()
        for _ in range(2):
            await front.wait(59)
            assert front.server.is_transferring
            client.sendall(b"\r\n")  # a closed socket would answer with a reset
            data += await read(client, 30_000)
        data += await read(client, size - len(data.partition(b"\r\n\r\n")[2]))
        assert data.endswith(BODY[:size])
        await front.wait_until(lambda: not front.server.is_transferring, 0)
        await front.wait(config.IDLE_S + 1)
        assert await read(client) == b""


async def test_a_reader_that_takes_nothing_is_counted_and_then_reset(loop, has_tls):
    async with serving(has_tls) as front:
        client = await front.get(f"/{len(BODY)}")
        assert front.site.memory.used > len(BODY)
        await front.wait_until(lambda: not front.site.connections, config.PAUSE_S + 1)
        assert not front.site.memory.used
        with pytest.raises((ConnectionResetError, ssl.SSLError)):
            await read(client)


@pytest.mark.parametrize("head", [b"content-length: 9\r\n", b""])
async def test_a_broken_response_ends_with_an_error(loop, has_tls, head):
    async with serving(has_tls) as front:
        client = await front.get("/later", version="1.0")
        (request,) = front.kept
        request.connection.send_head(request, b"HTTP/1.1 200 OK\r\n" + head, b"" if head else None)
        request.stream(b"half")
        request.break_stream()
        with pytest.raises((ConnectionResetError, ssl.SSLError)):
            await read(client)


async def test_a_stream_without_a_length_ends_in_order(loop, has_tls):
    async with serving(has_tls) as front:
        client = await front.get("/later", version="1.0")
        (request,) = front.kept
        request.begin_stream(b"text/plain")
        request.stream(BODY[:1_000_000])
        request.end_stream()
        assert (await read(client)).endswith(b"\r\n\r\n" + BODY[:1_000_000])


async def test_under_pressure_a_stalled_stranger_goes_first(loop, has_tls):
    async with serving(has_tls) as front:
        stalled, reading = [await front.get(f"/{len(BODY)}") for _ in range(2)]
        account = front.site.memory.common.responses
        await front.wait(0)
        while not account.slow:
            await read(reading, 1_000_000)
            await front.wait(output.WINDOW_S)
        assert not account.make_room(config.MEMORY_BYTES_MAX, held=-config.MEMORY_BYTES_MAX)
        with pytest.raises((ConnectionResetError, ssl.SSLError)):
            await read(stalled)
        assert len(await read(reading, 4_000_000)) == 4_000_000


async def test_a_quiet_request_gets_keepalive(loop, has_tls):
    async with serving(has_tls) as front:
        await front.get("/later")
        await front.wait(1)
        found = front.kept[0].connection._transport.get_extra_info("socket")
        assert found.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
