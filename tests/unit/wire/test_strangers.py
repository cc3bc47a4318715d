"""Connections without a certificate neither shut others out nor fill the log."""

import asyncio
import logging
import socket
from contextlib import AsyncExitStack, closing, suppress

import pytest

from idunno.base.errors import ConnectionLost, Exhausted, NotFound
from idunno.wire.calls import Empty, Method, Role
from idunno.wire.connection import Wire
from idunno.wire.frames import FrameDecoder
from idunno.wire.listening.strangers import QUIET_S, QuietLog, to_displace
from idunno.wire.rpc import Connection, Limits
from tests.unit.wire.support import HELLO, LOOPS, Text, cluster, serving_tls, until

HERE, ELSEWHERE = "127.0.0.1", "127.0.0.2"
WAIT = Method("test.wait", Empty, Empty, Role.ANYONE)
FAIL = Method("test.fail", Empty, Empty, Role.ANYONE)


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "idunno.wire")
    return lambda: [(record.getMessage(), getattr(record, "count", None)) for record in caplog.records]


async def connect(stack, port, source, who=None):
    connection = Connection("n1")
    wire = Wire(connection, FrameDecoder(), hold_reading=False)
    stack.callback(wire.abort)
    context = cluster("home").client_context(who)
    await asyncio.get_running_loop().create_connection(lambda: wire, HERE, port, ssl=context, local_addr=(source, 0))
    await connection.ready()
    return connection


async def is_served(connection):
    return await connection.call(HELLO, Text("hello"), timeout_s=30) == Text("hello")


@pytest.mark.parametrize(
    ("addresses", "newcomer", "busy", "expected"),
    [
        ("abb", "c", [], 1),
        ("abc", "d", [], 0),
        ("ab", "b", [], 1),
        ("abb", "c", [1], 2),
        ("abb", "b", [1, 2], None),
        ("abb", "c", [1, 2], 1),
        ("ab", "c", [0, 1], None),
        ("ab", None, [0, 1], 0),
        ("", None, [], None),
    ],
)
def test_the_address_that_has_the_most_makes_room(addresses, newcomer, busy, expected):
    assert to_displace(dict(enumerate(addresses)), newcomer, busy) == expected


async def test_each_kind_of_line_is_logged_once_in_an_interval(lines):
    quiet = QuietLog()
    for _ in range(2):
        for _ in range(100):
            quiet.add("cut", Exhausted("full"), HERE)
        await asyncio.sleep(QUIET_S + 1)  # on the simulated clock
    quiet.add("cut", Exhausted("full"), HERE)
    quiet.add("cut", NotFound("another kind"), HERE)
    assert lines() == [("cut", 1), ("cut", 101), ("cut", 201), ("cut", 1)]


@pytest.mark.real_time
@pytest.mark.parametrize("loop", LOOPS)
async def test_a_login_gets_in_and_stays_while_a_stranger_reconnects(loop, lines):
    limits = Limits(anonymous_max=3)
    async with serving_tls(cluster("home"), limits=limits) as (port, server, _), AsyncExitStack() as stack:
        idle = [await connect(stack, port, ELSEWHERE) for _ in range(3)]
        login = await connect(stack, port, HERE)
        for _ in range(6):
            await connect(stack, port, ELSEWHERE)
        assert await is_served(login)
        await until(lambda: all(one.closed for one in idle))
        assert (server.connections, server.counters) == (3, {"accepted": 10, "cut": 7})
        assert lines() == [("connection cut", 1)]


@pytest.mark.real_time
async def test_calls_in_progress_are_cut_only_for_an_address_that_has_fewer(lines):
    begun = asyncio.Queue()

    async def wait(call):
        begun.put_nowait(call)
        await asyncio.Event().wait()

    limits = Limits(anonymous_max=2)
    async with serving_tls(cluster("home"), limits=limits) as (port, server, _), AsyncExitStack() as stack:
        server.register(WAIT, wait)
        streams = []
        for _ in range(2):
            stranger = await connect(stack, port, ELSEWHERE)
            streams.append(await stack.enter_async_context(stranger.open(WAIT, Empty(), timeout_s=30)))
            await begun.get()
        for _ in range(3):
            with pytest.raises(Exhausted, match="2 connections without a certificate"):
                await connect(stack, port, ELSEWHERE)
        assert (server.counters["refused"], lines()) == (3, [("connection refused", 1)])
        assert await is_served(await connect(stack, port, HERE))
        with pytest.raises(ConnectionLost, match="try again later"):
            await streams[0].response()


@pytest.mark.real_time
@pytest.mark.parametrize("limits", [Limits(clients_max=2), Limits(connections_max=2)])
async def test_strangers_give_way_to_users_and_users_to_nobody(limits):
    home = cluster("home")
    async with serving_tls(home, limits=limits) as (port, _, _), AsyncExitStack() as stack:
        for _ in range(2):
            await connect(stack, port, HERE)
        users = [await connect(stack, port, HERE, home.user) for _ in range(2)]
        for who in (None, home.user):
            with pytest.raises(Exhausted, match="which is its limit"):
                await connect(stack, port, HERE, who)
        assert all([await is_served(user) for user in users])


@pytest.mark.real_time
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("sent", [b"", b"\x16"])
async def test_unfinished_handshakes_displace_those_of_their_own_address(loop, sent, lines):
    home, running = cluster("home"), asyncio.get_running_loop()
    limits = Limits(handshakes_max=3, first_frame_s=600)
    async with serving_tls(home, limits=limits) as (port, _, _), AsyncExitStack() as stack:
        slow = stack.enter_context(socket.create_connection((HERE, port)))
        readers = []
        for _ in range(6):
            reader, writer = await asyncio.open_connection(HERE, port, local_addr=(ELSEWHERE, 0))
            stack.enter_context(closing(writer)).write(sent)
            readers.append(reader)
        for reader in readers[:4]:
            with suppress(ConnectionResetError):
                assert await asyncio.wait_for(reader.read(), 30) == b""
        login = Connection("n1")
        wire = Wire(login, FrameDecoder(), hold_reading=False)
        stack.callback(wire.abort)
        await running.create_connection(lambda: wire, sock=slow, ssl=home.client_context(None), server_hostname="")
        assert await is_served(login)
        assert await is_served(await connect(stack, port, HERE))
        assert lines() == []


@pytest.mark.real_time
async def test_a_strangers_notifications_that_fail_are_not_logged(lines):
    async def fail(call):
        raise NotFound("no such token")

    async with serving_tls(cluster("home")) as (port, server, _), AsyncExitStack() as stack:
        server.register(FAIL, fail)
        stranger = await connect(stack, port, HERE)
        assert stranger.notify(FAIL, Empty())
        assert await is_served(stranger)
        assert lines() == []
