# The node's side of its gateway: what it tells each one, what outlives one, and who answers instead
# of it.
from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest

from idunno.base.errors import Conflict, DeadlineExceeded, NotReady, Unavailable
from idunno.base.ids import Index
from idunno.coordinator.state_machine.schema.effects import ModelChanged, RosterChanged
from idunno.gateway.access.core.keys import Key
from idunno.gateway.control.messages import (
    ChannelCloses,
    ChannelFree,
    ChannelOpened,
    ClosedIfIdle,
    CloseIfIdle,
    FromNode,
    Listen,
    Predict,
    Predicted,
    Routes,
    ValidKeys,
    encode,
    from_node,
)
from idunno.ipc.packets import Packet, Packets, close_all
from idunno.node.gateway import sockets, supervisor
from idunno.node.gateway.channels import drains
from idunno.node.gateway.supervisor import GatewaySupervisor
from idunno.node.gateway.user_calls import UserCalls
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels
from tests.support.worker import until
from tests.unit.node.gateway.support import Registry, machine_with, record

pytestmark = pytest.mark.real_time


class Gateways:
    """Starts gateways that are ends of a socket in this process."""

    def __init__(self) -> None:
        self.started: list[Packets] = []
        self.finished = asyncio.Event()

    async def __call__(self, control: socket.socket) -> Gateways:
        self.finished = asyncio.Event()
        self.started.append(Packets(control))
        return self

    async def ended(self) -> str:
        await self.finished.wait()
        return "signal 9 (killed)"

    async def kill(self) -> None:
        self.finished.set()

    async def heard(self) -> tuple[FromNode, Packet]:
        found: list[Packet] = []

        def arrived() -> bool:
            packet = self.started[-1].receive() if self.started else None
            found.extend([packet] if packet is not None else [])
            return bool(found)

        await until(arrived)
        close_all(found[0].descriptors)
        return from_node(found[0].head), found[0]

    def say(self, message: Any, data: bytes = b"") -> None:
        assert self.started[-1].send(encode(message), [data])

    async def crash(self) -> None:
        count = len(self.started)
        self.started[-1].close()
        self.finished.set()
        await until(lambda: len(self.started) > count)


class World:
    def __init__(self, user_calls: UserCalls | None = None, **options) -> None:
        self.registry, self.channels, self.gateways = Registry(), ProcessChannels(), Gateways()
        self.machine = machine_with(self.registry)
        self.asked: list[Predict] = []
        self.process = GatewaySupervisor(
            "n1",
            self.machine,
            self.channels,
            self.gateways,
            lambda asked, data: self.asked.append(asked),
            user_calls,
            **options,
        )

    def load(self) -> ProcessChannel:
        channel = ProcessChannel()
        channel.inherited()
        channel.model, channel.version = "m", 1
        self.channels.opened(channel, None)
        return channel


@asynccontextmanager
async def world(monkeypatch: pytest.MonkeyPatch, user_calls: UserCalls | None = None) -> AsyncIterator[World]:
    monkeypatch.setattr(supervisor, "RESTART_S", 0.001)
    made = World(user_calls)
    made.process.start([])
    made.process.caught_up()
    yield made
    await made.process.stop()


async def test_each_new_gateway_is_told_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(monkeypatch) as w:
        channel = w.load()
        for _ in range(2):
            assert await next_kind(w, Listen) == Listen("n1", [], routes_follow=True)
            routes = await next_kind(w, Routes)
            assert [(route.model, route.version, route.state) for route in routes.changed] == [("m", 1, "deployed")]
            assert await next_kind(w, ChannelOpened) == ChannelOpened(channel.number, "m", 1)
            await w.gateways.crash()
        w.registry.record = record(2, "failed")
        w.process.follow(Index(1), ModelChanged("m"))
        w.process.follow(Index(2), ModelChanged("gone"))
        while not (routes := await next_kind(w, Routes)).gone:
            pass
        assert [(route.version, route.state) for route in routes.changed] == [(2, "failed")]
        assert routes.gone == ["gone"]


async def test_a_node_without_models_has_no_gateway_until_a_client_connects(monkeypatch: pytest.MonkeyPatch) -> None:
    w = World()
    monkeypatch.setattr(w.registry, "models", list)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        w.process.start([listener])
        for _ in range(3):
            await asyncio.sleep(0)
        assert w.gateways.started == []
        with socket.create_connection(listener.getsockname()):
            await until(lambda: bool(w.gateways.started))
        assert await next_kind(w, Listen) == Listen("n1", [])
        await w.process.stop()


async def test_a_gateway_is_told_nothing_of_the_past_while_the_log_is_replayed() -> None:
    user_calls = SimpleNamespace(valid_keys=lambda: ValidKeys([Key("revoked", b"", "shop", "user")]))
    w = World(cast(UserCalls, user_calls))
    w.process.start([])
    w.load()
    assert await next_kind(w, Listen) == Listen("n1", [])
    w.process.follow(Index(1), RosterChanged())
    w.process.sync()
    with pytest.raises(NotReady):
        await w.process.send_batch(Predict(0, "m", 1, b""), b"", 1.0)
    assert w.gateways.started[-1].receive() is None
    user_calls.valid_keys, w.registry.record = lambda: ValidKeys([]), record(2)
    w.process.caught_up()
    keys, routes = [(await w.gateways.heard())[0] for _ in range(2)]
    assert keys == ValidKeys([])
    assert isinstance(routes, Routes)
    assert (routes.is_caught_up, [route.version for route in routes.changed]) == (True, [2])
    await w.process.stop()


async def test_a_gateway_knows_the_present_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    class People:
        keys = ValidKeys([])

        def valid_keys(self) -> ValidKeys:
            return self.keys

    user_calls = People()
    async with world(monkeypatch, cast(UserCalls, user_calls)) as w:
        w.load()
        assert await next_kind(w, ValidKeys) == ValidKeys([])
        user_calls.keys = ValidKeys([Key("k1", b"", "shop", "user")])
        w.process.follow(Index(2), RosterChanged())
        assert await next_kind(w, ValidKeys) == user_calls.keys
        await w.gateways.crash()
        assert await next_kind(w, ValidKeys) == user_calls.keys


async def next_kind(w: World, kind: type[Any]) -> Any:
    while True:
        message, _ = await w.gateways.heard()
        if isinstance(message, kind):
            return message


async def test_a_batch_is_served_or_fails_with_its_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(monkeypatch) as w:
        with pytest.raises(NotReady, match="node n1 has no process of model m now"):
            await w.process.send_batch(Predict(0, "m", 1, b""), b"", 1.0)
        w.load()
        await until(lambda: w.process.has_process("m", 1))
        asking = asyncio.create_task(w.process.send_batch(Predict(0, "m", 1, b"question"), b"data", 20.0))
        asked = await next_kind(w, Predict)
        w.gateways.say(Predicted(asked.id, b"answer"), b"more")
        answer, data = await asking
        assert (answer.response, data) == (b"answer", b"more")
        asking = asyncio.create_task(w.process.send_batch(Predict(0, "m", 1, b"question"), b"data", 20.0))
        await next_kind(w, Predict)
        await w.gateways.crash()
        with pytest.raises(Unavailable, match="the gateway of node n1 has just ended"):
            await asking


async def test_on_a_crowded_machine_the_first_batch_starts_the_gateway() -> None:
    w = World(None)
    w.process.starts_ahead = False
    w.process.start([])
    w.process.caught_up()
    w.process.follow(Index(1), ModelChanged("m"))
    w.load()
    assert not w.process.is_needed
    asking = asyncio.create_task(w.process.send_batch(Predict(0, "m", 1, b"question"), b"", 20.0))
    await next_kind(w, ChannelOpened)
    w.gateways.say(Predicted((await next_kind(w, Predict)).id, b"answer"))
    assert (await asking)[0].response == b"answer"
    await w.process.stop()


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["an idle core", "a batch", "a restart"])
async def test_on_a_busy_machine_the_gateway_starts_only_for_a_reason(reason) -> None:
    is_idle = asyncio.Event()
    w = World(None, wait_for_idle=lambda is_needed: is_idle.wait())
    if reason != "a restart":
        w.process.caught_up()
    w.process.start([])
    w.process.caught_up()
    w.load()
    await asyncio.sleep(1)
    assert w.process.is_needed == (reason == "a restart")
    if reason == "an idle core":
        is_idle.set()
    elif reason == "a batch":
        with pytest.raises(DeadlineExceeded):  # this gateway does not answer
            await w.process.send_batch(Predict(0, "m", 1, b"question"), b"", 1.0)
    await next_kind(w, ChannelOpened)
    await w.process.stop()


async def test_no_answer_is_lost_when_the_gateway_is_slow_to_read(monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(monkeypatch) as w:
        await next_kind(w, Routes)
        for number in range(9):  # several times what the socket has room for
            w.process.respond(Predicted(number, b"answer"), b"x" * 90_000)
        assert [(await next_kind(w, Predicted)).id for _ in range(9)] == list(range(9))
        for number in range(9):
            w.process.respond(Predicted(number, b"answer"), b"x" * 90_000)
        await w.gateways.crash()
        await next_kind(w, Routes)
        w.process.respond(Predicted(99), b"")
        assert (await next_kind(w, Predicted)).id == 99  # what the last one asked is not for this one


async def test_a_process_ends_when_the_gateway_has_left_its_channel(monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(monkeypatch) as w:
        channel = w.load()
        await next_kind(w, ChannelOpened)
        closing = asyncio.create_task(w.channels.withdraw(channel))
        assert await next_kind(w, ChannelCloses) == ChannelCloses(channel.number)
        assert not closing.done()
        w.gateways.say(ChannelFree(channel.number))
        await closing
        closing = asyncio.create_task(w.channels.withdraw(channel))
        await next_kind(w, ChannelCloses)
        await w.gateways.crash()  # it will not say so any more
        await closing
        successor = w.load()
        assert (await next_kind(w, ChannelOpened)).number == successor.number  # the first may still be shutting down


async def test_a_withdrawn_process_gets_only_the_steps_of_its_streams(monkeypatch: pytest.MonkeyPatch) -> None:
    """If it counted as a process, the relay would not load the model for a request."""
    async with world(monkeypatch) as w:
        channel = w.load()
        await next_kind(w, ChannelOpened)
        closing = asyncio.create_task(w.channels.withdraw(channel))
        await next_kind(w, ChannelCloses)
        assert not w.process.has_process("m", 1)
        step = asyncio.create_task(w.process.send_batch(Predict(0, "m", 1, b"step"), b"", 20.0))
        w.gateways.say(Predicted((await next_kind(w, Predict)).id, b"chunk"))
        await step
        w.gateways.say(ChannelFree(channel.number))
        await closing
        assert not w.process.has_process("m", 1)
        w.load()
        assert w.process.has_process("m", 1)


async def test_a_patient_drain_has_no_limit_until_an_ordinary_one_follows(monkeypatch) -> None:
    monkeypatch.setattr(drains, "DRAIN_S", 0.0)
    monkeypatch.setattr(drains, "STREAM_DRAIN_S", 0.0)
    async with world(monkeypatch) as w:
        channel = w.load()
        await next_kind(w, ChannelOpened)
        patient = asyncio.create_task(w.process.channel_closes(channel, without_deadline=True))
        assert await next_kind(w, ChannelCloses) == ChannelCloses(channel.number, without_deadline=True)
        w.gateways.say(ChannelFree(channel.number, later=True))
        w.gateways.say(Predict(1, "m", 1, b""))
        await until(lambda: bool(w.asked))  # so it has read both
        assert not patient.done()
        patient.cancel()
        await w.process.channel_closes(channel)
        assert await next_kind(w, ChannelCloses) == ChannelCloses(channel.number)


async def test_a_channel_that_was_closed_while_idle_serves_once_it_is_opened_again(monkeypatch) -> None:
    async with world(monkeypatch) as w:
        channel = w.load()
        await next_kind(w, ChannelOpened)
        for is_idle in (False, True):
            closing = asyncio.create_task(w.process.close_if_idle(channel))
            w.gateways.say(ClosedIfIdle((await next_kind(w, CloseIfIdle)).id, is_idle))
            assert await closing == is_idle
            assert w.process.has_process("m", 1) != is_idle
        w.channels.opened(channel, None)  # as for a new signature
        assert not w.process.has_process("m", 1)
        await w.gateways.crash()
        other = w.load()
        assert (await next_kind(w, ChannelOpened)).number == other.number
        w.channels.reopen(channel)
        assert (await next_kind(w, ChannelOpened)).number == channel.number


async def test_a_channel_serves_on_if_the_gateway_does_not_say_that_it_is_idle(monkeypatch) -> None:
    monkeypatch.setattr(drains, "DRAIN_S", 0.0)
    async with world(monkeypatch) as w:
        channel = w.load()
        await next_kind(w, ChannelOpened)
        assert not await w.process.close_if_idle(channel)
        w.gateways.say(ClosedIfIdle((await next_kind(w, CloseIfIdle)).id, is_closed=True))  # too late
        assert (await next_kind(w, ChannelOpened)).number == channel.number
        assert w.process.has_process("m", 1)


async def test_without_a_gateway_every_channel_is_idle() -> None:
    w = World()
    assert await w.process.close_if_idle(w.load())


def test_a_port_that_the_user_chose_must_be_free_and_the_default_is_the_next_one() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(Conflict, match=f"port {port} of 127.0.0.1 is taken"):
            sockets.listen(f"127.0.0.1:{port}")
        (listener,) = sockets.listen(f"127.0.0.1:{port}+")
        assert listener.getsockname()[1] != port
        assert sockets.addresses([listener]) == [f"127.0.0.1:{listener.getsockname()[1]}"]
        listener.close()
    assert sockets.listen("off") == []
