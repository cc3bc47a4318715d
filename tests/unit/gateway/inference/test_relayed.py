"""How the gateway chooses among the holders of a model while it has no link to a process."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from idunno.gateway.control.messages import Predict, Predicted, encode, from_gateway
from idunno.gateway.inference.core.calls import Calls
from idunno.gateway.inference.core.replicas import LOAD_STUCK_S
from idunno.gateway.inference.core.request import Body, ModelRoute
from idunno.ipc.inference import BatchResponse, decode_request
from tests.unit.gateway.fake_replicas import Request, world

pytestmark = pytest.mark.virtual_time


class Cluster:
    """The gateway of n1. Each node is loaded, asleep, frozen, dead or full."""

    def __init__(self, gateway, states) -> None:
        self.gateway, self.states, self.loop = gateway, states, asyncio.get_running_loop()
        self.calls: list[tuple[str, bool]] = []  # node, wake
        self.load_s, self.compute_s = 1.0, 0.001
        gateway.dispatcher.node, gateway.dispatcher.clock = "n1", self.loop.time
        gateway.link._send_message = self._receive
        self.route(holders=tuple(states))

    def route(self, version=1, state="deployed", **more) -> None:
        self.gateway.dispatcher.change_routes([ModelRoute(model="m", version=version, state=state, **more)], [])

    async def predict(self, **more):
        """The finished request, and how long it took."""
        began, request = self.loop.time(), self.gateway.submit(**more)
        while not request.finished:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.01)
        return request, self.loop.time() - began

    def woken(self) -> set[str]:
        return {node for node, wake in self.calls if wake}

    def _receive(self, message, data=(), descriptors=()) -> bool:
        if isinstance(predict := from_gateway(encode(message)), Predict):
            self.calls.append((predict.to, predict.wake))
            self._serve(predict)
        return True

    def _serve(self, predict) -> None:
        state, batch = self.states.get(predict.to, "dead"), decode_request(predict.batch)
        if state == "loaded" or (state == "asleep" and predict.wake):
            response = encode(BatchResponse(0, [1] * len(batch.sizes), self.compute_s, notes={0: "guessed"}))
            delay_s = self.compute_s + (self.load_s if state == "asleep" else 0)
            self._respond(delay_s, Predicted(predict.id, response, worker=predict.to), b"1\n" * len(batch.sizes))
        elif state == "full" and predict.wake:
            self._respond(batch.left_s - 0.2, Predicted(predict.id, code="not-ready", text="no memory"))
        elif state != "frozen":
            code = "connection-lost" if state == "dead" else "not-ready"
            self._respond(0.001, Predicted(predict.id, code=code, text=f"it is {state}"))

    def _respond(self, delay_s, predicted, data=b"") -> None:
        self.loop.call_later(delay_s, lambda: self.gateway.link._relayed.pop(predicted.id).receive(predicted, data))


@asynccontextmanager
async def cluster(**states):
    async with world() as gateway:
        gateway.dispatcher.rng.seed(1)
        await asyncio.sleep(1)  # a time of 0 stands for "never"
        yield Cluster(gateway, states)


@pytest.mark.parametrize("other", ["asleep", "dead", "frozen"])
async def test_the_holder_with_a_process_serves_and_nothing_is_loaded(other) -> None:
    async with cluster(n1="asleep", n2=other, n3="loaded") as c:
        results = [await c.predict() for _ in range(10)]
        assert {(request.trip.worker, request.answer.note) for request, _ in results} == {("n3", "guessed")}
        assert (c.woken(), c.calls.count(("n2", False))) == (set(), 1)
        assert sum(took_s for _, took_s in results) < (0.5 if other == "frozen" else 0.2)


async def test_one_node_loads_the_model_and_each_request_learns_its_own_wait() -> None:
    async with cluster(n1="asleep", n2="asleep", n3="asleep") as c:
        first = asyncio.create_task(c.predict())
        await asyncio.sleep(0.3)
        c.load_s = 0.7
        notes = [request.answer.note for request, _ in await asyncio.gather(first, c.predict())]
        assert notes == [f"guessed; the request waited {s} s for the model to be loaded" for s in (1.0, 0.7)]
        assert (c.woken(), c.gateway.dispatcher.load("m").batches) == ({"n1"}, 2)


@pytest.mark.parametrize(("first", "wait_s"), [("dead", 0), ("full", LOAD_STUCK_S), ("frozen", LOAD_STUCK_S)])
async def test_another_node_loads_the_model_if_the_first_cannot(first, wait_s) -> None:
    async with cluster(n1=first, n2="asleep") as c:
        request, took_s = await c.predict()
        assert request.trip.worker == "n2"
        assert took_s == pytest.approx(wait_s + c.load_s, abs=0.2)


async def test_a_slow_model_is_not_loaded_twice_and_is_retried_at_most_once() -> None:
    async with cluster(n2="loaded", n3="asleep") as c:
        c.compute_s = 2.0
        await c.predict()
        assert (c.woken(), c.calls.count(("n2", False))) == (set(), 1)
    async with cluster(n2="loaded", n3="loaded", n4="loaded") as c:
        c.compute_s = 2.0
        await c.predict()
        assert len(c.calls) == 2
        await c.predict()
        assert len(c.calls) == 3  # now the gateway knows how long it takes


async def test_an_absent_node_is_tried_last() -> None:
    async with cluster(n2="loaded", n3="loaded") as c:
        c.gateway.dispatcher.set_absent(["n2"])
        assert {(await c.predict())[0].trip.worker for _ in range(5)} == {"n3"}
        c.states["n3"] = "dead"
        assert (await c.predict())[0].trip.worker == "n2"


async def test_a_stream_is_opened_on_one_node_only() -> None:
    async with cluster(n2="frozen", n3="frozen") as c:
        request = Request()
        request.content = Body(b"1")
        Calls(c.gateway.dispatcher, c.loop.time, c.loop.call_later, 0).add(request, "", "open").start()
        await asyncio.sleep(10)
        assert len(c.calls) == 1


@pytest.mark.parametrize(("state", "reason"), [("full", "(no memory)"), ("dead", "it is dead")])
async def test_the_reason_for_a_timeout_arrives_before_the_deadline(state, reason) -> None:
    async with cluster(n2=state) as c:
        request, took_s = await c.predict(in_s=2.0)
        assert (request.error.code, reason in str(request.error)) == ("deadline-exceeded", True)
        assert 1.7 < took_s <= 2.01
        assert len(c.calls) < 30


@pytest.mark.parametrize("then", ["deployed", "failed", "replaced", "nothing"])
async def test_a_request_waits_for_a_model_that_is_being_set_up(then) -> None:
    async with cluster() as c:
        c.route(state="undeployed", reason="no worker yet")
        waiting = asyncio.create_task(c.predict())
        await asyncio.sleep(5)
        c.states["n2"] = "loaded"
        if then != "nothing":
            c.route(2 if then == "replaced" else 1, "failed" if then == "failed" else "deployed", holders=("n2",))
        request, took_s = await waiting
        if then == "nothing":
            assert "no worker yet" in str(request.error)
        else:
            assert took_s < 5.05
            outcome = request.error.code if request.error else request.answer.version
            assert outcome == {"deployed": 1, "replaced": 2, "failed": "not-ready"}[then]


async def test_a_gateway_that_stops_does_not_wait_for_the_frozen_node() -> None:
    async with cluster(n2="frozen", n3="loaded") as c:
        while ("n2", False) not in c.calls:
            await c.predict()
        assert not c.gateway.dispatcher.is_busy
