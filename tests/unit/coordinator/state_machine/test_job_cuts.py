# Running jobs whose rest is cut into other tasks.
from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.coordinator.state_machine.state.ledger import Counts
from tests.support.state_machine import ADMIN, SYSTEM, World, done, machine_from, snapshot_of
from tests.unit.coordinator.state_machine.support import fail


def test_a_job_that_is_cut_anew_answers_each_query_once() -> None:
    world = World.newest()
    world.planned(100, 4)
    world.do(done("job1", 0, 4), SYSTEM)
    world.do(fail("job1", 2, 0), SYSTEM)
    cut, before = c.CutJob("job1", 0, 1, 30), world.machine.ledger.capture()
    assert world.do(cut, SYSTEM).changed
    assert not world.do(cut, SYSTEM).changed
    assert [row.record.cuts for kind, row, _ in before if kind == "job"] == [()]
    # Workers of an earlier scheduler report tasks of the old cut.
    assert world.do(done("job1", 3, 4), SYSTEM).why == "the task is void"
    assert not world.do(fail("job1", 24, 0, fatal=True), SYSTEM).counted
    world.do(done("job1", 25, 30, errors=1), SYSTEM)
    with pytest.raises(InvalidArgument):
        world.do(c.CutJob("job1", 1, 0, 0), SYSTEM)
    world.do(c.CutJob("job1", 1, 27, 20), SYSTEM)
    world.do(done("job1", 29, 8), SYSTEM)
    for machine in (world.machine, machine_from(snapshot_of(world.machine))):
        ledger = machine.ledger
        tasks = [(task.task, task.first, task.last) for task in ledger.tasks("job1")]
        assert tasks == [(0, 0, 4), (1, 4, 8), (2, 8, 12), (25, 12, 42), (26, 42, 72), (28, 72, 92), (29, 92, 100)]
        assert [ledger.task_at("job1", first) for _, first, _ in tasks] == [task for task, _, _ in tasks]
        assert ledger.counts("job1") == Counts(tasks=7, ready=4, success=3, done=41, errors=1)
        assert (ledger.pending_rows("digits"), ledger.unfinished_tasks().ready) == (58, 4)
    assert not world.do(c.CutJob("job1", 2, 0, 1), SYSTEM).changed  # its last task is done
    for task, queries in ((1, 4), (2, 4), (26, 30), (28, 20)):
        world.do(done("job1", task, queries), SYSTEM)
    assert world.machine.ledger.job("job1").state == "success"


def test_a_job_in_the_form_of_the_first_release_is_not_cut_anew() -> None:
    world = World()
    world.planned(100, 4)
    world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
    assert not world.do(c.CutJob("job1", 0, 0, 30), SYSTEM).changed


def test_a_task_that_shows_that_the_job_was_split_wrongly_discards_all_results() -> None:
    world = World.newest()
    world.planned(12, 4)
    world.do(done("job1", 0, 4), SYSTEM)
    world.do(replace(fail("job1", 1, 0), ends_job=True), SYSTEM)
    assert not world.do(done("job1", 2, 4), SYSTEM).counted
    for machine in (world.machine, machine_from(snapshot_of(world.machine))):
        assert (machine.ledger.job("job1").state, list(machine.ledger.ended("job1"))) == ("failed", [])
        assert machine.ledger.unfinished_tasks().ready == 0
