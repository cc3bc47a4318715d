# What the state machine and the nodes do for the files of tracked models.
from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.coordinator.state_machine.reading import may_read, may_read_block
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.names import tracking_name
from idunno.features.accuracy.api import Tracking
from idunno.features.accuracy.core.segments import Collector, entries_of
from idunno.features.accuracy.core.sheets import REQUESTS, Expired, State
from idunno.features.accuracy.service.segments import SegmentWriter
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ADMIN, ALICE, SYSTEM, World, block

NAME = tracking_name("digits")


def test_a_file_has_one_version_and_a_repeated_put_makes_none():
    world = World.newest()
    for number in range(100):
        world.put(NAME, f"text {number}", SYSTEM, f"put-{number}")
    assert world.do(c.CommitPut("put-98", NAME, 10, (block("text 98"),)), SYSTEM).version == 99
    assert [one.version for one in world.machine.namespace.history(NAME)] == [100]
    assert list(world.machine.references) == [block("text 99").block]
    world.do(c.DeleteFile(NAME), SYSTEM, "delete")
    assert not world.machine.references


@pytest.mark.parametrize(("actor", "may"), [(ALICE, False), (Actor("rita", Role.READER), False), (ADMIN, True)])
def test_only_admins_read_them(actor, may):
    world = World.newest()
    world.put(NAME, "secret", SYSTEM)
    assert may_read(NAME, actor, world.machine) is may
    assert not may_read_block(block("secret").block, ALICE, world.machine)


def test_undeploying_ends_the_tracking():
    world = World.newest()
    world.deployed()
    world.put(NAME, "state", SYSTEM)
    world.do(c.Undeploy("digits"), ALICE, "undeploy")
    assert world.machine.namespace.find(NAME) is None


@pytest.mark.parametrize(("oldest", "owners"), [(2, ["", ""]), (0, ["alice", "bob"])], ids=["model", "application"])
async def test_the_next_owner_of_a_name_gets_no_predictions_that_still_waited(oldest, owners):
    state = State(Tracking("classification"), "epoch", {REQUESTS: Expired()}, oldest, owners[1])
    store = SimpleNamespace(state=AsyncMock(return_value=state), write=AsyncMock(), rollout_ms=lambda model: 0)
    store.application_owner = lambda model: owners[1]
    writer, collector = SegmentWriter(store, lambda: 1_000), Collector("0000000a", lambda seconds, call: None)
    collector.send = writer.add
    for number in (1, 2):
        collector.add("digits", [(number, number, False, [b"7"], [])], 1, owners[number - 1])
        collector.flush()
    await writer.save()
    assert [entry[1] for entry in entries_of(store.write.call_args.args[1], {1, 2})] == [2]
