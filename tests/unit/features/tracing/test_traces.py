# Traces of requests: who sees them, and how they are drawn.
import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import NotFound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.tracing.api import TRACE, GetTrace
from idunno.features.tracing.cli import drawn
from idunno.features.tracing.core.propagation import parse_traceparent
from idunno.features.tracing.service.traces import TraceService
from idunno.gateway.inference.core.history import PastRequest, Stages
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import Actor, Role
from tests.support.fake_cluster import node_context
from tests.support.state_machine import World

TRACE_ID, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


def past(number, client, flags="01", status=200, error=""):
    return PastRequest(
        request=f"r{number}",
        number=number,
        at=100.0,
        model="digits",
        version=1,
        client=client,
        node="n1",
        worker="n2",
        status=status,
        error=error,
        rows=1,
        seconds=2.5,
        stages=Stages(0.25, 0.5, 0.25, 1.25, 0.25),
        traceparent=f"00-{TRACE_ID}-{PARENT}-{flags}",
    )


class Node:
    def __init__(self, *history, machine=None):
        async def requests(after=0, **_):
            return [one for one in history if one.number > after]

        async def call(method, request, *, timeout_s):
            return await self.handlers[method.name](SimpleNamespace(request=request))

        self.handlers = {}
        members = [
            MemberView(name, name, "a:1", state, 0, 1, 0, "") for name, state in (("n1", "active"), ("n3", "failed"))
        ]
        self.traces = TraceService(
            node_context(
                name="n1",
                server=SimpleNamespace(register=lambda method, it: self.handlers.update({method.name: it})),
                peers=SimpleNamespace(to=lambda node: SimpleNamespace(call=call)),
                members=lambda: members,
                machine=machine or ClusterStateMachine(),
                wall_ms=lambda: 0,
                cluster=SimpleNamespace(read=lambda timeout_s: asyncio.sleep(0)),
            ),
            tasks=list,
            requests=requests,
        )

    def trace(self, what, name="root", role=Role.ADMIN):
        return self.handlers[TRACE.name](SimpleNamespace(request=GetTrace(what), actor=Actor(name, role)))


async def test_a_request_is_drawn_stage_by_stage_below_the_span_of_its_caller():
    trace = await Node(past(1, "alice")).trace("r1")
    assert (trace.trace, trace.spans[0].parent, trace.notes) == (TRACE_ID, PARENT, ["no response from n3: failed"])
    lines = list(drawn(trace, 59))
    assert lines[1] == "request to digits  n1>n2     2.50 s |<<....~~##########>>|"
    assert lines[3] == "# computing      1.25 s  50%"
    assert trace.spans[0].caller == "alice"
    assert "alice" in lines[0]


async def test_a_user_sees_only_own_requests_and_a_reader_not_what_an_error_quotes():
    node = Node(past(1, "alice", status=400, error="'secret' is no number"), past(2, "bob"))
    assert len((await node.trace(TRACE_ID)).spans) == 12
    assert len((await node.trace(TRACE_ID, "bob", Role.USER)).spans) == 6
    with pytest.raises(NotFound):
        await node.trace("r1", "bob", Role.USER)
    assert "secret" in (await node.trace("r1", "alice", Role.USER)).spans[0].error
    assert (await node.trace("r1", "carol", Role.READER)).spans[0].error == "400"


async def test_an_owner_sees_a_request_to_their_model_without_its_error():
    world = World.newest()
    earlier = replace(past(1, "bob"), at=world.now_ms / 1000 - 1)
    world.deployed("digits")
    failed = replace(past(2, "bob", status=500, error="secret"), at=world.now_ms / 1000 + 1)
    node = Node(earlier, failed, machine=world.machine)
    whole = (await node.trace("r2", "alice", Role.USER)).spans[0]
    assert (whole.caller, whole.error) == ("bob", "500")
    for what, name in (("r1", "alice"), ("r2", "carol")):
        with pytest.raises(NotFound):
            await node.trace(what, name, Role.USER)


async def test_too_short_an_id_is_called_so():
    with pytest.raises(NotFound, match="'5f' is too short: write at least"):
        await Node().trace("5f")


async def test_only_what_the_caller_records_is_exported_and_only_once():
    traces = Node(past(1, "alice"), past(2, "alice", flags="00")).traces
    assert [len(await traces.take_sampled()) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize(
    "text", ["", f"00-{'0' * 32}-{PARENT}-01", f"00-{TRACE_ID.upper()}-{PARENT}-01", f"00-{TRACE_ID}-{PARENT}-01\n"]
)
def test_what_is_no_traceparent(text):
    assert parse_traceparent(text) is None
