"""A stop fails no durable request, and refuses those whose clients would wait."""

import asyncio
from collections import defaultdict
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import NotReady
from idunno.coordinator.state_machine.job_targets import awaits_start
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.effects import ModelChanged
from idunno.coordinator.state_machine.schema.names import input_name
from idunno.features.durable.service import WAIT_MAX_MS, DurableRequests
from idunno.models.hosted.access import NO_ACCESS
from idunno.scheduler.api.durable import DurableRequest
from idunno.scheduler.handlers.jobs import _check_not_awaiting_start
from tests.support.state_machine import N1, World
from tests.unit.features.config.support import team
from tests.unit.features.secrets.versions import deploy

STOP, START = c.SetStopped("m", True), c.SetStopped("m", False, (N1,))


@pytest.fixture
def world():
    world = team(World.newest())
    deploy(world, NO_ACCESS)
    return world


@pytest.mark.virtual_time
@pytest.mark.parametrize("has_new_leader", [False, True])
async def test_a_stored_request_rests_during_a_stop_and_gets_a_new_hour(world, has_new_leader):
    world.do(c.SubmitRequest("r", "m", world.put(input_name("r"), "[1]"), "", "digest"))
    node, listeners = Mock(machine=world.machine, now_ms=lambda: world.now_ms), defaultdict(list)
    node.applier.subscribe = lambda listener, kind: listeners[kind].append(listener)
    requests = DurableRequests(node, Mock())
    requests._predict, requests._store = (
        AsyncMock(side_effect=NotReady("it loads")),
        AsyncMock(side_effect=NotReady("")),
    )

    async def after(ms, command=None):
        for _ in range(ms // 60_000):  # a leap of the clock would not count
            world.now_ms += 60_000
            world.machine.advance_time(world.now_ms)
        if command is not None:
            world.do(command)
            listeners[ModelChanged][0](0, ModelChanged("m"))
        await asyncio.sleep(2)

    requests.role_changed(True)
    await after(0, STOP)
    requests._predict.reset_mock()
    await after(2 * WAIT_MAX_MS)
    assert not requests._predict.called
    assert not requests._in_flight

    requests.role_changed(not has_new_leader)
    await after(0, START)
    if has_new_leader:
        requests.role_changed(True)
    await after(WAIT_MAX_MS // 2)
    assert requests._predict.called
    assert not requests._store.called
    await after(WAIT_MAX_MS)
    assert requests._store.call_args.args[1].code == "deadline-exceeded"
    await requests.stop()


def test_a_request_whose_client_waits_is_refused(world):
    request = DurableRequest("r", "m", 1, "", "digest", is_awaited=True)
    _check_not_awaiting_start(world.machine, request)
    world.do(STOP)
    with pytest.raises(NotReady):
        _check_not_awaiting_start(world.machine, request)


@pytest.mark.parametrize(
    ("models", "mode", "default", "waits"),
    [("m", "split", "", True), ("m", "split", "0", False), ("mx", "split", "", False), ("mx", "join", "", True)],
)
def test_an_application_waits_only_if_nothing_else_can_respond(world, models, mode, default, waits):
    stage = StageRecord(tuple(map(VariantRecord, models)), mode)
    world.machine.applications.set(ApplicationRecord("app", (stage,), default=default))
    world.do(STOP)
    assert awaits_start(world.machine, "app") == waits
