from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, InvalidArgument
from idunno.coordinator.state_machine import reading
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.dataset_commands import SubmitDataset
from idunno.coordinator.state_machine.schema.names import input_name
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs
from idunno.coordinator.state_machine.state.ledger import KEPT_MS
from tests.support.state_machine import ADMIN, ALICE, BOB, N1, SYSTEM, World, block, done, machine_from, snapshot_of

INPUT, ROWS = input_name("a"), block("rows").block


@pytest.fixture
def world():
    world = World.newest()
    world.deployed()
    world.put(INPUT, "rows")
    yield world
    restored = machine_from(snapshot_of(world.machine))
    assert restored.references == world.machine.references
    assert vars(restored.namespace.usage) == vars(world.machine.namespace.usage)
    assert restored.ledger.kept_ms == world.machine.ledger.kept_ms


def start(world, job="a", name=INPUT, rows=1, **more):
    submitted = world.do(c.SubmitJob(job, "digits", name, 1, "lines", **{"drops_input": True} | more))
    world.do(c.PlanJob(job, rows, 1), SYSTEM)
    return submitted


def test_input_is_dropped_after_success_and_a_retry_finds_the_job(world):
    start(world, rows=2)
    world.do(done("a", 0, 1), SYSTEM)
    assert world.machine.namespace.usage.of_job("a") == 10 + 3
    world.do(done("a", 1, 1), SYSTEM)
    assert world.machine.namespace.usage.of_job("a") == 3 + 3
    assert ROWS not in world.machine.references
    assert [reading.may_read(INPUT, actor, world.machine) for actor in (ALICE, BOB)] == [True, False]
    assert start(world).state == "success"
    world.do(c.ForgetJob("a"))
    assert world.machine.namespace.usage.by_kind["jobs"] == 0


def test_failed_job_keeps_its_input(world):
    start(world)
    world.do(c.FailAttempt("a", 0, N1, 0, "it broke", fatal=True), SYSTEM)
    assert world.machine.namespace.find(INPUT)


def test_batch_or_earlier_job_keeps_its_input(world):
    start(world, rows=0, drops_input=False)
    assert world.machine.namespace.find(INPUT)


def test_blocks_stay_while_another_job_reads_them(world):
    start(world, "b")
    start(world, rows=0)
    assert ROWS in world.machine.references
    world.do(done("b", 0, 1), SYSTEM)
    assert ROWS not in world.machine.references


def test_stored_file_stays_until_its_owner_deletes_it(world):
    world.put("table", "own")
    start(world, "b", "table", rows=0)
    assert world.machine.namespace.find("table")
    world.do(c.DeleteFile("table"))
    world.do(c.Purge((1,)))
    assert block("own").block not in world.machine.references


def test_retention_of_the_cluster_applies_to_new_jobs_without_their_own(world):
    start(world)
    world.do(RetainJobs(5), ADMIN)
    start(world, "b")
    start(world, "c", kept_ms=9)
    world.do(SubmitDataset("d", "digits", "sdfs:out/", b"{}"))
    assert [job.kept_ms for job in world.machine.ledger.jobs()] == [KEPT_MS, 5, 9, 5]
    with pytest.raises(InvalidArgument):
        world.do(RetainJob("a", 0))


def test_job_of_the_first_release_gets_no_retention():
    world = World()
    world.planned(1, 1)
    world.do(c.RaiseVersion(7), ADMIN)
    with pytest.raises(Conflict, match="stays until"):
        world.do(RetainJob("job1", 5))
