# TLS under way: what somebody between two sides can read and change, and what a side leaves behind
# that goes at any moment.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from idunno.base.errors import ConnectionLost, IdunnoError, Unauthenticated
from idunno.wire.frames import Kind
from idunno.wire.rpc import connect_tcp
from idunno.wire.server_session import Serving
from tests.unit.wire.support import ECHO, HELLO, LOOPS, REPEAT, Text, cluster, run, serving_tls, until

HOME = "home"
EITHER_LOOP = pytest.mark.parametrize("loop", LOOPS)
ANSWER = Serving._respond


@contextlib.asynccontextmanager
async def between(port: int, change: Callable[[bool, bytes], bytes]) -> AsyncIterator[int]:
    """Somebody on the way to `port`: gives (whether the caller sent it, bytes) to `change` and
    passes on what that returns."""

    async def pump(by_caller: bool, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(change(by_caller, data))
                await writer.drain()
        writer.close()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, away = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(True, reader, away), pump(False, there, writer))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


@EITHER_LOOP
async def test_nobody_on_the_way_can_read_what_is_said(loop: str) -> None:
    home = cluster(HOME)

    seen = bytearray()

    def watch(by_caller: bool, data: bytes) -> bytes:
        seen.extend(data)
        return data

    async with serving_tls(home) as (port, _, _), between(port, watch) as port_between:
        for identity in (home.user, home.other_node):
            context = home.client_context(identity)
            caller = await connect_tcp("127.0.0.1", port_between, context, timeout_s=5)
            body = b"the results of a month " * 20_000
            assert (await caller.call_with_body(ECHO, Text(), timeout_s=5, body=body))[1] == body
            async with caller.open(REPEAT, Text(), timeout_s=5) as stream:
                for _ in range(3):
                    await stream.send(body)
                    item = await stream.receive()
                    assert item is not None
                    assert item.body == body
                await stream.end()
                assert (await stream.response()).text == str(3 * len(body))
            await caller.close()
        assert len(seen) > 2 * 8 * len(body)
        stranger = await connect_tcp("127.0.0.1", port_between, home.client_context(None), timeout_s=5)
        assert await stranger.call(HELLO, Text("results of a month"), timeout_s=5) == Text("results of a month")
        await stranger.close()
        assert b"results of a month" not in seen


@EITHER_LOOP
@pytest.mark.parametrize("by_caller", [True, False])
async def test_what_is_changed_on_the_way_is_not_delivered_and_ends_the_connection(loop: str, by_caller: bool) -> None:
    home = cluster(HOME)

    armed = False

    def change(sent_by_caller: bool, data: bytes) -> bytes:
        if not armed or sent_by_caller != by_caller:
            return data
        return data[:-1] + bytes([data[-1] ^ 1])

    async with serving_tls(home) as (port, server, _), between(port, change) as port_between:
        context = home.client_context(home.user)
        caller = await connect_tcp("127.0.0.1", port_between, context, timeout_s=5)
        assert (await caller.call(ECHO, Text("as it was"), timeout_s=5)).text == "as it was"
        armed = True
        with pytest.raises(ConnectionLost):
            await caller.call(ECHO, Text("x"), timeout_s=5)
        await until(lambda: server.connections == 0)


@pytest.mark.slow
@EITHER_LOOP
async def test_connecting_again_and_again_never_stalls(loop: str) -> None:
    home = cluster(HOME)

    async with serving_tls(home) as (port, server, _):
        context = home.client_context(home.user)
        for _ in range(10):
            made = await asyncio.gather(*(connect_tcp("127.0.0.1", port, context, timeout_s=5) for _ in range(8)))
            for caller in made:
                await caller.close()
        await until(lambda: server.connections == 0)


@pytest.mark.slow
@EITHER_LOOP
def test_who_goes_at_any_moment_of_connecting_leaves_nothing_behind(loop: str) -> None:
    home = cluster(HOME)

    async def ask(port: int) -> None:
        caller = await connect_tcp("127.0.0.1", port, home.client_context(home.user), timeout_s=5)
        await caller.call(ECHO, Text(), timeout_s=5, body=bytes(4_000))

    async def main() -> None:
        async with serving_tls(home) as (port, server, _):
            for at in range(0, 4_000, 150):
                passed = 0

                def change(by_caller: bool, data: bytes, at: int = at) -> bytes:
                    nonlocal passed
                    passed += len(data)
                    if passed > at:
                        raise OSError("the cable")
                    return data

                async with between(port, change) as port_between:
                    with pytest.raises(IdunnoError):
                        await ask(port_between)
                await until(lambda: not server.connections)

    run(loop, main)


@EITHER_LOOP
async def test_what_is_no_node_says_so_at_once(loop: str) -> None:
    home = cluster(HOME)

    async def other(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"SSH-2.0-OpenSSH_9.2p1 Debian\r\n")  # speaks first
        await reader.read()
        writer.close()

    async with await asyncio.start_server(other, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(Unauthenticated, match="not a node of this cluster"):
            await connect_tcp("127.0.0.1", port, home.client_context(home.user), timeout_s=5)


@EITHER_LOOP
async def test_a_server_that_stops_waits_for_no_handshake_and_lets_nobody_in_after_it(loop: str) -> None:
    home = cluster(HOME)

    held = asyncio.Event()

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, opened: asyncio.Event) -> None:
        await opened.wait()
        while data := await reader.read(65_536):
            writer.write(data)
        writer.close()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, away = await asyncio.open_connection("127.0.0.1", port)
        arrived.set()
        await asyncio.gather(pump(reader, away, held), pump(there, writer, held))

    arrived = asyncio.Event()
    async with serving_tls(home) as (port, server, _), await asyncio.start_server(accept, "127.0.0.1", 0) as between:
        port_between = between.sockets[0].getsockname()[1]
        late = asyncio.create_task(connect_tcp("127.0.0.1", port_between, home.client_context(home.user), timeout_s=5))
        await arrived.wait()
        async with asyncio.timeout(1):
            await server.close(0)
        held.set()
        with pytest.raises(IdunnoError):
            await late
        assert server.connections == 0


@pytest.mark.slow
def test_what_was_answered_arrives_though_the_server_closes_with_something_unread() -> None:
    """On uvloop, as nodes run: the TLS of asyncio's own loop cuts whoever still sends when it
    closes."""
    home = cluster(HOME)

    async def main() -> None:
        for _ in range(5):
            answered = 0
            async with serving_tls(home) as (port, server, _):
                context = home.client_context(home.user)
                callers = [await connect_tcp("127.0.0.1", port, context, timeout_s=5) for _ in range(4)]
                calls = [
                    asyncio.create_task(caller.call_with_body(ECHO, Text(), timeout_s=5, body=bytes(512 * 1024)))
                    for caller in callers
                    for _ in range(4)
                ]

                def count(serving: Serving, *what: Any) -> None:
                    nonlocal answered
                    answered += what[1] is Kind.RESPONSE
                    ANSWER(serving, *what)

                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(Serving, "_respond", count)
                    await until(lambda: answered > 2)  # noqa: B023
                    await server.close(1.0)
                    ends = await asyncio.gather(*calls, return_exceptions=True)
            assert sum(isinstance(end, tuple) for end in ends) == answered
            assert all(isinstance(end, (tuple, IdunnoError)) for end in ends)

    run("uvloop", main)
