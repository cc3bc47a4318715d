"""Requests wait for a sleeping version, and nothing else wakes it."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, NotReady
from idunno.gateway.control.messages import Demands, Predict, Predicted, Wake, Woken, from_gateway
from idunno.gateway.inference.core.request import DEADLINE_S, Body, ModelRoute, PackedRows
from idunno.gateway.inference.service import ClientRequest, InferenceService
from idunno.gateway.inference.web import WebClientRequest
from idunno.ipc.inference import BatchResponse, decode_request, encode
from idunno.models.hosted.web import WebRequest
from idunno.scheduler.api.applications import Application, Stage, Variant
from tests.support.fake_gateway import World
from tests.unit.gateway.fake_replicas import Process, world

pytestmark = pytest.mark.virtual_time

WAKE_S = 200.0
ROUTE = ModelRoute(model="m", version=1, state="deployed", holders=("n2", "n3"), wake_s=WAKE_S)


class Outcome:
    outcome = None

    def respond(self, outcome):
        self.outcome = outcome

    refuse = respond


class Request(Outcome, ClientRequest):
    pass


class PageRequest(Outcome, WebClientRequest):
    pass


@asynccontextmanager
async def sleeper():
    async with world() as w:
        w.dispatcher.clock = clock = asyncio.get_running_loop().time
        w.dispatcher.change_routes([ROUTE], [])
        w.service = InferenceService(w.dispatcher, clock)
        w.service.applications.change([Application("app", [Stage([Variant("m")])])], [])
        yield w


def new(w, name="m", content=Body(b"[1]"), kind=Request):  # noqa: B008 - frozen
    return kind(w.service, w.service.resolve(name), content, "client", "ann", w.service.clock(), "")


def sent(w, kind):
    """The messages of this kind that the node has got since the last call."""
    messages = [from_gateway(packet.head) for packet in iter(w.node.receive, None)]
    return [message for message in messages if isinstance(message, kind)]


def begin(w, way):
    content = PackedRows((b"row1" * 600,), 600, "rules") if way == "parts" else Body(b"[1]")
    request = new(w, "app" if way == "application" else "m", content, PageRequest if way == "web" else Request)
    if way == "web":
        request.submit(WebRequest(method="POST", path=b"/"))
    elif way == "call":
        w.service.call(request, "chat/completions")
    else:
        w.service.submit(request, max_age_s=5 if way == "cache" else 0)
    return request


@pytest.mark.parametrize("way", ["plain", "parts", "cache", "application", "call", "web"])
async def test_a_request_has_its_whole_timeout_after_the_wake(way):
    async with sleeper() as w:
        request = begin(w, way)
        await asyncio.sleep(100)
        assert set(sent(w, Wake | Predict | Demands)) == {Wake("m", 1, ("n2", "n3"), WAKE_S)}
        process = Process(w)
        await process.next_batch()
        assert w.service.clock() - request.started < 0.2
        await asyncio.sleep(DEADLINE_S - 1)
        assert request.outcome is None
        await asyncio.sleep(3)
        assert isinstance(request.outcome, DeadlineExceeded)


@pytest.mark.parametrize("way", ["plain", "parts", "cache", "application", "call", "web"])
async def test_a_request_whose_client_has_left_leaves_the_queue_during_the_wake(way):
    async with sleeper() as w:
        staying, leaving = new(w, content=Body(b"[2]")), begin(w, way)
        w.service.submit(staying)
        await asyncio.sleep(1)
        leaving.cancel()
        await asyncio.sleep(1)
        assert w.dispatcher._pools["m", 1].queue.rows == 1
        assert (await Process(w).next_batch())[1] == b"[2]"


async def test_a_wake_is_sent_again_until_it_is_answered():
    async with sleeper() as w:
        begin(w, "plain")
        await asyncio.sleep(1)
        assert len(sent(w, Wake)) == 1
        await asyncio.sleep(10)
        assert 1 <= len(sent(w, Wake)) <= 5


@pytest.mark.parametrize("is_answered_first", [False, True])
async def test_the_request_after_the_next_sleep_wakes_at_once(is_answered_first):
    async with sleeper() as w:
        w.dispatcher.node = "n2"
        request = begin(w, "plain")
        await asyncio.sleep(0.01)
        request.cancel()
        if is_answered_first:
            w.dispatcher.on_woken(Woken("m", 1, "n2"))
        process = Process(w)
        if not is_answered_first:
            w.dispatcher.on_woken(Woken("m", 1, "n2"))
        await asyncio.sleep(10)
        assert w.dispatcher.close_if_idle(process.number)
        sent(w, Wake)
        begin(w, "plain")
        await asyncio.sleep(0.01)
        assert [type(one) for one in sent(w, Wake | Predict)] == [Wake]


async def test_quick_refusals_are_repeated_ever_more_slowly():
    async with sleeper() as w:
        begin(w, "plain")
        wakes = 0
        for _ in range(200):
            await asyncio.sleep(0.05)
            if sent(w, Wake):
                wakes += 1
                w.dispatcher.on_woken(Woken("m", 1, reason="no room"))
        assert 5 < wakes < 20


async def test_slow_refusals_end_the_wait_long_before_a_load_would():
    async with sleeper() as w:
        w.dispatcher.change_routes([replace(ROUTE, wake_s=3_000)], [])
        request = begin(w, "plain")
        for _ in range(6):
            await asyncio.sleep(30)
            w.dispatcher.on_woken(Woken("m", 1, reason="no room"))
        assert "no room" in str(request.outcome)


async def test_requests_go_to_the_woken_node_and_wake_again_if_it_has_no_process():
    async with sleeper() as w:
        request = begin(w, "plain")
        for node in ("n2", "n3"):
            await asyncio.sleep(0.2)
            assert [wake.doubted for wake in sent(w, Wake)] == [("n2",) if node == "n3" else ()]
            w.dispatcher.on_woken(Woken("m", 1, node))
            (batch,) = sent(w, Predict)
            assert (batch.to, batch.wake) == (node, False)
            if node == "n2":
                w.tell(Predicted(batch.id, code=NotReady.code, text="it sleeps again", is_unsent=True))
        w.tell(Predicted(batch.id, encode(BatchResponse(decode_request(batch.batch).id, [1], 0.001))), b"7\n")
        await asyncio.sleep(0.1)
        assert json.loads(request.outcome.values[0]) == 7


async def test_a_woken_node_is_doubted_when_it_hangs_but_not_for_a_slow_first_call():
    async with sleeper() as w:
        begin(w, "plain")
        await asyncio.sleep(0.01)
        sent(w, Wake)
        w.dispatcher.on_woken(Woken("m", 1, "n2"))
        await asyncio.sleep(2)
        assert sent(w, Wake) == []
        await asyncio.sleep(2)
        assert [wake.doubted for wake in sent(w, Wake)] == [("n2",)]


async def test_a_wake_that_never_ends_fails_its_requests_at_the_bound():
    async with sleeper() as w:
        request = begin(w, "plain")
        await asyncio.sleep(WAKE_S)
        assert request.outcome is None
        await asyncio.sleep(2)
        assert isinstance(request.outcome, NotReady)


async def test_refusals_count_against_the_timeout_and_end_with_the_last_request():
    async with sleeper() as w:
        request = begin(w, "plain")
        for _ in range(int(DEADLINE_S + 3) * 100):
            await asyncio.sleep(0.01)
            if sent(w, Wake):
                w.dispatcher.on_woken(Woken("m", 1, reason="no room"))
        assert "no room" in str(request.outcome)
        await asyncio.sleep(5)
        assert sent(w, Wake) == []


@pytest.mark.parametrize("name", ["m", "app"])
async def test_clients_that_give_up_during_a_wake_are_no_evidence_against_the_model(name):
    async with sleeper() as w:
        for _ in range(12):
            timed, leaving = new(w, name), new(w, name)
            timed.deadline, timed.has_own_deadline = timed.started + 6, True
            w.service.submit(timed)
            w.service.submit(leaving)
            await asyncio.sleep(7)
            leaving.cancel()
            assert isinstance(timed.outcome, DeadlineExceeded)
            assert w.service.failing() == []
        assert not w.service.resolve(name).breaker.is_open


@pytest.mark.parametrize(
    "path",
    [
        "/readyz",
        "/models",
        "/models/digits",
        "/v2/models/digits",
        "/v2/models/digits/ready",
        "/v1/models",
        "/openapi.json",
    ],
)
def test_the_gateways_own_routes_send_a_sleeping_model_nothing(path):
    w = World()
    w.predictions.routes["digits"] = replace(w.predictions.routes["digits"], wake_s=WAKE_S)
    assert w.ask("GET", path)[0] == 200
    assert w.predictions.asked == []
