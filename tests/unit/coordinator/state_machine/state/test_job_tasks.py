# Jobs that were submitted under machine version 5: what they cost, and when they go.
from __future__ import annotations

import msgspec
import pytest
from hypothesis import settings

from idunno.base.errors import Conflict
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.effects import FileDeleted, JobChanged
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, TaskRecord
from idunno.coordinator.state_machine.state.ledger import KEPT_MS
from tests.support.seeds import examples
from tests.support.state_machine import ADMIN, N2, SYSTEM, World, block, done, ledger_state, machine_from, snapshot_of
from tests.unit.coordinator.state_machine.support import Jobs, fail


class NewestJobs(Jobs):
    """All that test_ledger.py knows of jobs holds under the newest machine version."""

    def __init__(self) -> None:
        super().__init__()
        self.world = World.newest()


TestNewestJobs = NewestJobs.TestCase
TestNewestJobs.settings = settings(max_examples=examples(30), stateful_step_count=30, deadline=None)


def test_a_task_that_succeeded_at_once_costs_a_byte_and_others_keep_what_they_have_to_tell() -> None:
    old, new = World(), World.newest()
    for world in (old, new):
        world.planned(2_000, 2)
        world.do(fail("job1", 7, 0), SYSTEM)
        world.do(fail("job1", 8, 0, "bad", fatal=True), SYSTEM)
        for task in range(1_000):
            if task != 8:
                world.do(done("job1", task, 2, errors=int(task == 9)), SYSTEM)
        assert world.machine.ledger.counts("job1") == old.machine.ledger.counts("job1")
        assert world.machine.ledger.job("job1").reason == "1 of 1000 tasks failed: bad"
    for machine in (new.machine, machine_from(snapshot_of(new.machine))):
        [job] = ledger_state(machine.ledger).jobs
        assert [task.task for task in job.tasks] == [7, 8, 9]
        assert len(job.states) == 1_000
        assert machine.ledger.task("job1", 5) == TaskRecord(5, 10, 12, "success", done=2)
        assert machine.ledger.task("job1", 9) == TaskRecord(9, 18, 20, "success", done=1, errors=1, node=N2)
    before, now = (len(msgspec.msgpack.encode(ledger_state(world.machine.ledger))) for world in (old, new))
    assert now < 2_000 < 200_000 < before


@pytest.mark.parametrize("version", [4, STATE_MACHINE_VERSION])
def test_a_completion_that_comes_too_late_is_told_the_same(version: int) -> None:
    world = World()
    world.do(c.RaiseVersion(version), ADMIN)
    world.planned(4, 4)
    world.do(done("job1", 0, 4), SYSTEM)
    world.do(c.BeginPut("late", output_name("job1", 0), node=N2), SYSTEM)
    late = world.do(done("job1", 0, 4, put="late", size=10, blocks=(block("x"),), content=b""), SYSTEM)
    assert (late.state, late.counted, late.duplicate, late.why) == ("success", False, True, "the task is success")
    assert world.machine.namespace.open_puts() == []


def test_a_job_that_was_submitted_before_the_version_was_raised_keeps_its_form_and_is_not_forgotten() -> None:
    world = World()
    world.planned(8, 4)
    world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
    for task in (0, 1):
        world.do(done("job1", task, 4), SYSTEM)
    assert world.machine.ledger.task("job1", 1).output is not None
    assert not world.do(c.ExpireJob("job1", 9, 10**12), SYSTEM).changed
    assert world.machine.ledger.job("job1").kept_ms == 0


def test_an_old_job_goes_in_steps_and_leaves_no_key() -> None:
    world = World.newest()
    world.planned(12, 4)
    assert world.machine.ledger.job("job1").kept_ms == KEPT_MS
    expire = c.ExpireJob("job1", 2, world.now_ms)
    assert not world.do(expire, SYSTEM).changed  # it has not finished
    for task in range(3):
        world.do(done("job1", task, 4), SYSTEM)
    keys = list(world.machine.recent.capture())
    first = world.apply(expire, SYSTEM)
    assert first.effects[0] == JobChanged("job1")
    assert [effect.name for effect in first.effects if isinstance(effect, FileDeleted)] == [
        ".idunno/jobs/job1/input",
        output_name("job1", 0),
    ]
    assert world.machine.ledger.find("job1") is None
    world.now_ms += 1
    world.put(".idunno/jobs/job1/input", "of a new job with the same id")
    assert world.do(expire, SYSTEM).changed
    assert world.do(c.ExpireJob("job1", 3, world.now_ms - 1), SYSTEM).changed
    assert not world.do(expire, SYSTEM).changed
    assert world.machine.namespace.below(".idunno/jobs/job1/") == [".idunno/jobs/job1/input"]
    assert list(world.machine.recent.capture()) == keys
    assert world.machine.recount() == world.machine.references


def test_only_a_cluster_of_the_new_version_lets_jobs_expire() -> None:
    world = World()
    world.planned(0, 1)
    with pytest.raises(Conflict, match="`idunno upgrade` raises it"):
        world.do(c.ExpireJob("job1", 9, 10**12), SYSTEM)
