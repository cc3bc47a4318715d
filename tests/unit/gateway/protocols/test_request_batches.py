# The messages of a stream as requests of their own.
from __future__ import annotations

import json

import msgspec
import pytest

from idunno.base.errors import DeadlineExceeded, ModelFailed
from idunno.features.streams.api import Input, Outcome
from idunno.gateway.control.messages import RpcControl, RpcRequest
from idunno.gateway.protocols.rpc import batches
from idunno.gateway.protocols.rpc.batches import BEGIN_S, WINDOW_ROWS
from idunno.gateway.protocols.rpc.requests import RpcRequests
from idunno.scheduler.api.applications import Application, Stage, Variant
from tests.support.fake_gateway import World

ROW = b"[7, 0, 1, 2]"


class Batch:
    def __init__(self, world, name, values):
        self.responses = []
        self.rpcs = RpcRequests(world.models, lambda response, data: self.responses.append((response, data)))
        self.rpcs.receive(RpcRequest(1, name, each=True), msgspec.msgpack.encode([Input(one) for one in values]))

    def outcomes(self):
        ((_, (data,)),) = self.responses
        assert not self.rpcs.open
        return msgspec.msgpack.decode(data, type=list[Outcome])


@pytest.mark.parametrize(
    ("model", "values"),
    [
        ("digits", [ROW, b"[1, 2]", b"", b"[[1,2,3,4],[5,6,7,8]]", b"\0\0\0\0\1avro", b'{"image": [3, 0, 0, 0]}']),
        ("words", [b"plain text", b'"quoted"', b'["a", "b"]', b'{"text": "x"}', b"\xff"]),
    ],
)
def test_each_message_gets_the_response_that_it_would_get_over_http(model, values):
    world = World()
    for value, outcome in zip(values, Batch(world, model, values).outcomes(), strict=True):
        status, body = world.ask("POST", f"/models/{model}", value)
        assert (status, json.loads(outcome.body)) == (200, body) if not outcome.code else outcome.code == body["code"]


def test_an_unknown_model_fails_the_batch():
    ((response, _),) = Batch(World(), "nothing", [ROW]).responses
    assert response.code == "not-found"


def test_the_queue_gets_a_window_of_rows_and_late_messages_are_given_back():
    world = World(holds=True)
    batch, asked = Batch(world, "digits", [b"[%b,%b]" % (ROW, ROW)] * 1_000), world.predictions.asked
    assert len(asked) == WINDOW_ROWS // 2
    assert len({request.client for request in asked}) == 1
    for request in asked[:]:
        world.predictions.go(request)
    world.now += BEGIN_S
    for request in reversed(asked[WINDOW_ROWS // 2 :]):
        world.predictions.go(request)
    assert [outcome.code for outcome in batch.outcomes()] == [""] * len(asked) + ["exhausted"] * (1_000 - len(asked))


def test_the_size_of_the_response_is_bounded(monkeypatch):
    monkeypatch.setattr(batches, "RESPONSE_BYTES", 10)
    assert [outcome.code for outcome in Batch(World(), "digits", [ROW] * 3).outcomes()] == ["", *["exhausted"] * 2]


def test_a_cancelled_batch_cancels_its_requests():
    world = World(holds=True)
    Batch(world, "digits", [ROW] * 3).rpcs.receive(RpcControl(1, cancel=True), b"")
    assert world.predictions.cancelled == world.predictions.asked


def test_the_failures_of_a_stream_do_not_lock_out_online_clients():
    world = World()
    world.predictions.error = ModelFailed("it raised")
    assert {outcome.code for outcome in Batch(world, "digits", [ROW] * 50).outcomes()} == {"model-failed"}
    world.predictions.error = None
    assert world.ask("POST", "/models/digits", ROW)[0] == 200


@pytest.mark.parametrize("stages", [(), (Stage([Variant("digits")]),)])
def test_an_applications_default_is_no_output(stages):
    world = World()
    world.models.applications.change([Application("app", stages=stages, default="0", latency_ms=20)], [])
    world.predictions.error = DeadlineExceeded("late")
    (outcome,) = Batch(world, "app", [ROW]).outcomes()
    assert outcome.code in ("not-ready", DeadlineExceeded.code)
