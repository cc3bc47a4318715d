# Streams as server-sent events, with the test in the place of the model's process.
from __future__ import annotations

import asyncio

import msgspec
import pytest

from idunno.base.errors import ModelFailed, NotReady
from idunno.gateway.inference.core import stream
from idunno.gateway.inference.core.breaker import FAILURES
from idunno.gateway.inference.core.request import Chunk, Pin, RoundTrip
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
        return [step.content.step for step in self.predictions.asked]

    def produce(self, *values):
        step = self.predictions.asked[-1]
        step.trip, step.finished = RoundTrip(0.0, worker="n2", process=7), True
        step.done(Chunk(3, values))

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
    assert world.steps() == ["open", "next"]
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


async def test_no_chunk_is_requested_while_the_client_has_no_room_and_that_wait_is_bounded():
    world = Streaming()
    world.open()
    world.client.connection.pause_writing()
    world.produce(b"1")
    assert world.steps() == ["open"]
    world.client.connection.resume_writing()
    world.client.connection.pause_writing()
    world.produce(b"2")
    assert world.steps() == ["open", "next"]
    await asyncio.sleep(stream.PAUSE_S + 1)
    assert world.steps() == ["open", "next", "close"]
    assert b"event: error" in world.written()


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
    await asyncio.sleep(32)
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
