# Streams as server-sent events, with the test in the place of the model's process.
from __future__ import annotations

import asyncio
import re

import msgspec
import pytest

from idunno.base.errors import ModelFailed, NotReady
from idunno.gateway.inference.core import calls
from idunno.gateway.inference.core.breaker import FAILURES
from idunno.gateway.inference.core.request import Chunk, Pin, RoundTrip
from idunno.ipc.calls import Ending, Poll, Progress, decode_poll
from tests.support.fake_gateway import World
from tests.unit.gateway.transport import Client

pytestmark = pytest.mark.virtual_time
HEAD = b"POST /models/words HTTP/%b\r\nhost: localhost\r\naccept: text/event-stream\r\ncontent-length: 1\r\n%b\r\na"


class Streaming(World):
    def __init__(self):
        super().__init__(holds=True)
        route = self.predictions.routes["words"]
        signature = msgspec.structs.replace(route.signature, streams=True)
        self.predictions.routes["words"] = msgspec.structs.replace(route, signature=signature)

    def open(self, version=b"1.1", headers=b""):
        self.client.send(HEAD % (version, headers))

    def steps(self):
        """Here "close" is a poll that only cancels."""
        steps = [(step.content.message.step, step.content.content) for step in self.predictions.asked]
        return ["close" if kind == "next" and not decode_poll(data).wanted else kind for kind, data in steps]

    def produce(self, *values):
        """The next chunk, or without one the end."""
        step = self.predictions.asked[-1]
        step.trip, step.finished = RoundTrip(0.0, worker="n2", process=7), True
        progress = Progress(step.content.message.stream, list(map(msgspec.Raw, values)), None if values else Ending())
        step.done(Chunk(3, (msgspec.json.encode([progress]),)))

    def written(self):
        return bytes(self.client.transport.written)


async def test_a_stream_is_chunked_and_its_connection_serves_the_next_request():
    world = Streaming()
    world.open()
    world.produce(b'"A"')
    assert world.written().endswith(b'transfer-encoding: chunked\r\n\r\nb\r\ndata: "A"\n\n\r\n')
    assert world.predictions.asked[-1].pin == Pin("n2", 7)
    world.produce()
    assert world.written().endswith(b'event: done\ndata: {"model":"words","version":3,"chunks":1}\n\n\r\n0\r\n\r\n')
    assert world.steps() == ["open", "next", "close"]
    assert world.ask("GET", "/healthz")[0] == 200
    assert not world.site.memory.used


async def test_a_client_of_http_1_0_gets_plain_events_until_the_connection_ends():
    world = Streaming()
    world.open(b"1.0")
    world.produce(b"1")
    world.predictions.asked[-1].failed(ModelFailed("no"))
    assert world.written().endswith(b'\r\n\r\ndata: 1\n\nevent: error\ndata: {"error":"no","code":"model-failed"}\n\n')
    assert world.client.transport.closed


async def test_an_error_before_the_first_chunk_has_its_status():
    world = Streaming()
    world.open()
    world.predictions.asked[-1].failed(NotReady("later"))
    assert world.written().startswith(b"HTTP/1.1 503")


async def test_a_durable_request_is_not_streamed():
    world = Streaming()
    world.open(headers=b"idempotency-key: 1\r\n")
    assert world.written().startswith(b"HTTP/1.1 400")
    assert world.steps() == []


async def test_no_chunk_is_requested_while_the_client_has_no_room_but_its_call_is_kept():
    world = Streaming()
    world.open()
    world.client.connection.pause_writing()
    world.produce(b"1")
    assert world.steps() == ["open"]
    world.client.connection.resume_writing()
    world.client.connection.pause_writing()
    world.produce(b"2")
    assert world.steps() == ["open", "next"]
    world.now += calls.PAUSE_S + 1
    await asyncio.sleep(1)
    keeping = world.predictions.asked[-1]
    assert decode_poll(keeping.content.content) == Poll({}, [keeping.content.message.stream], [])
    keeping.done(Chunk(3, (b"[]",)))
    world.client.connection.resume_writing()
    world.produce(b"3")
    assert re.findall(rb"data: (.*)", world.written()) == [b"1", b"2", b"3"]


async def test_streams_that_fail_after_a_chunk_do_not_open_the_circuit_breaker():
    world = Streaming()
    for _ in range(FAILURES):
        world.client = Client(world.site)
        world.site.connections_max += 1
        world.open()
        world.produce(b"1")
    world.now += 32
    await asyncio.sleep(32)
    world.open()
    assert world.steps().count("open") == FAILURES + 1


async def test_a_step_without_a_response_ends_the_stream_with_an_error():
    world = Streaming()
    world.open()
    world.produce(b"1")
    world.now += 32
    await asyncio.sleep(1)
    assert b'"code":"deadline-exceeded"' in world.written()


@pytest.mark.parametrize("is_running", [False, True])
async def test_a_client_that_leaves_before_the_first_chunk_leaves_no_generator_open(is_running):
    world = Streaming()
    world.open()
    (first,) = world.predictions.asked
    first.trip = RoundTrip(0.0) if is_running else None
    world.client.leave()
    assert first.finished != is_running
    if is_running:
        world.produce(b"1")
        assert world.steps() == ["open", "close"]
    assert world.written() == b""


async def test_a_client_that_leaves_withdraws_a_poll_that_is_still_queued():
    world = Streaming()
    world.open()
    world.produce(b"1")
    world.client.leave()
    assert world.steps() == ["open", "next", "close"]
    assert [step.finished for step in world.predictions.asked] == [True, True, False]


async def test_generators_of_one_process_do_not_wait_for_each_others_chunks():
    world = Streaming()
    world.open()
    world.produce(b"1")
    world.client = Client(world.site)
    world.open()
    world.produce(b"2")
    world.produce(b"3")
    assert world.written().count(b"data: ") == 2
    assert world.steps() == ["open", "next", "open", "next", "next"]
