"""The relay calls the node that the gateway has chosen, once."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from idunno.base.errors import ConnectionLost, DeadlineExceeded, NotReady
from idunno.gateway.control.messages import Predict, Predicted
from idunno.ipc.inference import BodyRequest, encode
from idunno.node.gateway import relay
from tests.support.fake_cluster import node_context
from tests.support.worker import until
from tests.unit.node.gateway.support import ME, OTHER, THIRD

BATCH = encode(BodyRequest(1, "", [1], False, 5.0))


class World:
    """The relay of n1, its gateway and its peers. `outcomes`: of a call, by node; None: silence."""

    def __init__(self, outcomes, volume=None, state="active") -> None:
        self.outcomes, self.called, self.responses = outcomes, [], []
        nodes = [SimpleNamespace(node=OTHER, name="n2"), SimpleNamespace(node=THIRD, name="n3")]
        machine = SimpleNamespace(roster=SimpleNamespace(nodes=lambda: nodes), holder_of=lambda model: volume and OTHER)
        machine.volumes, members = (
            SimpleNamespace(find=lambda model: volume),
            [SimpleNamespace(node=OTHER, state=state)],
        )
        self.relay = relay.Relay(
            node_context(id=ME, machine=machine, peers=self, server=self, members=lambda: members), self, wake=None
        )

    def register(self, method, handler) -> None: ...

    def respond(self, predicted, data) -> None:
        self.responses.append(predicted)

    def to(self, node, lane=None):
        async def nothing(*_) -> None: ...

        async def response():
            outcome = self.outcomes[node] or await asyncio.Event().wait()
            if isinstance(outcome, Exception):
                raise outcome
            return outcome

        @asynccontextmanager
        async def call(method, request, *, timeout_s):
            self.called.append(node)
            yield SimpleNamespace(send=nothing, end=nothing, receive=nothing, response=response)

        return SimpleNamespace(open=call, call=lambda method, request, timeout_s: response())


@pytest.mark.parametrize(
    ("outcome", "has_stream", "code"),
    [
        (Predicted(0, b"response"), False, ""),
        (NotReady("no process"), False, "not-ready"),
        (ConnectionLost("reset"), False, "connection-lost"),
        (ConnectionLost("reset"), True, "unavailable"),
        (DeadlineExceeded("late"), False, "deadline-exceeded"),
        (KeyError("a bug"), False, "internal"),
    ],
)
async def test_each_outcome_of_the_one_call_reaches_the_gateway(outcome, has_stream, code) -> None:
    world = World({OTHER: outcome})
    world.relay.submit(Predict(9, "m", 1, BATCH, node="n2" * has_stream, to="n2"), b"x")
    await until(lambda: bool(world.responses))
    assert (world.called, world.responses[0].id, world.responses[0].code) == ([OTHER], 9, code)
    assert not world.responses[0].is_unsent


async def test_a_silent_or_removed_node_holds_up_no_other(monkeypatch) -> None:
    monkeypatch.setattr(relay, "RELAYED_MAX", 1)
    world = World({OTHER: None, THIRD: Predicted(0, b"response")})
    for number, node in enumerate(("n2", "n2", "n3", "removed")):
        world.relay.submit(Predict(number, "m", 1, BATCH, to=node), b"x")
    await until(lambda: len(world.responses) == 3)
    assert {one.id: one.code for one in world.responses} == {1: "exhausted", 2: "", 3: "unavailable"}
    assert {one.id for one in world.responses if one.is_unsent} == {1, 3}
    await world.relay.stop()


@pytest.mark.parametrize(
    ("state", "is_yielded", "outcome", "is_sent"),
    [
        ("active", False, Predicted(0, b"response"), True),
        ("active", False, ConnectionLost("reset"), False),
        ("active", True, None, False),
        ("failed", False, None, False),
    ],
)
async def test_only_a_holder_that_is_there_gets_a_batch(state, is_yielded, outcome, is_sent) -> None:
    world = World({OTHER: outcome}, SimpleNamespace(is_yielded=is_yielded, secondary_name="n3"), state)
    world.relay.submit(Predict(9, "m", 1, BATCH, to="n2"), b"x")
    await until(lambda: bool(world.responses))
    assert (bool(world.called), world.responses[0].is_unsent) == (is_sent, not is_sent)
