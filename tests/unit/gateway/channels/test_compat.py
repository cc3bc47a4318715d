# A gateway that streams from a generator in a process of release 0.3.0.
from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace

import msgspec
import pytest

from idunno.base.errors import ModelFailed
from idunno.gateway.channels.channel import Channel
from idunno.gateway.inference.core.calls import Calls
from idunno.gateway.inference.core.request import Body, Chunk, InferenceRequest
from idunno.ipc.inference import BatchResponse, Refusal, encode


class Stream(InferenceRequest):
    """It is the client, and the channel's other end."""

    def __init__(self):
        loop = asyncio.get_running_loop()
        super().__init__("m", Body(b"input", "text"), client=1, deadline=loop.time() + 30)
        self.received, self.sent = [], []
        self.done = self.failed = self.received.append
        owner = SimpleNamespace(clock=loop.time, rng=random.Random(0), on_idle=id, on_round_trip=lambda *_: None)
        self.channel = Channel(("m", 3), owner)
        self.channel._send = lambda message, data: self.sent.append((msgspec.msgpack.decode(encode(message)), *data))
        backend = SimpleNamespace(submit=lambda step: self.channel.send([step], None, loop.time()))
        self.call = Calls(backend, loop.time, loop.call_later, 0).add(self, "", "try")
        self.call.start()

    def chunk(self, value):
        self.received.append(value)
        return True

    def respond(self, *lines, streamed=True, **fields):
        response = BatchResponse(1, [len(lines)], 0.0, streamed=streamed, **fields)
        self.channel._on_response(response, b"", b"".join(line + b"\n" for line in lines))

    def steps(self):
        return [(head["stream"], head["step"], head["sequence"]) for head, _ in self.sent]


async def test_steps_name_their_chunk_and_no_row_ends_the_stream():
    stream = Stream()
    stream.respond(b'"a"', notes={0: "a note"})
    stream.respond(b'[{"call":1}]')
    stream.respond()
    assert stream.received == [b'"a"', b'[{"call":1}]', Chunk(3, note="a note")]
    assert stream.steps() == [(1, "try", 0), (1, "next", 1), (1, "next", 2), (1, "close", 0)]
    head, data = stream.sent[0]
    assert (head["kind"], head["options"], data) == ("text", b"", b"input")


@pytest.mark.parametrize("fails", [False, True])
async def test_a_stream_that_is_cancelled_or_fails_is_closed(fails):
    stream = Stream()
    stream.respond(b"1")
    if fails:
        stream.respond(streamed=False, refused=[Refusal(0, ModelFailed.code, "no")])
    else:
        stream.call.cancel()
        stream.respond(b"2")
    assert [type(received) for received in stream.received] == [bytes, ModelFailed][: 1 + fails]
    assert stream.steps()[-1] == (1, "close", 0)


async def test_an_ordinary_response_to_try_is_passed_on():
    stream = Stream()
    stream.respond(b"1", b"2", streamed=False)
    ((outputs,), steps) = stream.received, stream.steps()
    assert (outputs.values, isinstance(outputs, Chunk), len(steps)) == ((b"1", b"2"), False, 1)
