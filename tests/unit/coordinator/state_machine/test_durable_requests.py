# Durable requests in the ledger, and descriptions of models.
from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, Exhausted, NotFound, PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.names import description_name, input_name, output_name
from idunno.coordinator.state_machine.state import ledger
from idunno.coordinator.state_machine.state.block_checks import small_block
from tests.support.state_machine import ADMIN, BOB, SYSTEM, World, done, machine_from, snapshot_of


def put(world: World, name: str, *actor) -> None:
    world.do(c.PutSmall(f"put-{world.machine.index}", name, small_block(b"[1]").block, b"[1]"), *actor)


def request(world: World, job: str, name: str = "digits") -> c.SubmitRequest:
    put(world, input_name(job))
    world.do(command := c.SubmitRequest(job, name, 1, "json", "digest"))
    return command


@pytest.fixture
def world() -> World:
    world = World.newest()
    world.planned(4, 4)
    return world


def test_a_request_is_made_once_answered_once_and_forgotten_after_a_day(world: World) -> None:
    before = world.machine.ledger.unfinished_tasks()
    assert not world.do(request(world, "r1")).changed
    request(world, "r2")
    with pytest.raises(Conflict, match="needs a new key"):
        world.do(c.SubmitRequest("r1", "digits", 1, "json", "other"))
    with pytest.raises(NotFound):
        request(world, "r3", "nothing")
    assert world.do(done("r1", 0, 1), SYSTEM).counted
    assert not world.do(done("r1", 0, 1), SYSTEM).counted
    for machine in (world.machine, machine_from(snapshot_of(world.machine))):
        assert [(job.job, job.number) for job in machine.ledger.open_requests(9)] == [("r2", 1)]
        assert [job.job for job in machine.ledger.unfinished()] == ["job1"]  # no worker gets a lease
        assert machine.ledger.unfinished_tasks() == before
        assert machine.ledger.listed(2) == ["job1", "r2"]
        assert machine.ledger.job("r1").kept_ms == 86_400_000
    assert world.do(c.ExpireJob("r1", 9, world.now_ms), SYSTEM).changed
    assert world.machine.namespace.find(output_name("r1", 0)) is None
    request(world, "r1")
    assert world.machine.ledger.job("r1").state == "running"


def test_requests_leave_half_of_the_ledger_to_other_jobs(world: World, monkeypatch) -> None:
    assert 2 * ledger.REQUESTS_MAX <= ledger.JOBS_MAX
    monkeypatch.setattr(ledger, "REQUESTS_MAX", 1)
    first = request(world, "r1")
    world.do(c.CancelJob("r1"))
    with pytest.raises(Exhausted, match="forgotten a day after"):
        request(world, "r2")
    assert not world.do(first).changed
    assert world.do(c.SubmitJob("job2", "digits", input_name("r2"), 1, "lines")).changed
    world.do(c.ForgetJob("r1"))
    request(world, "r3")


def test_a_description_lasts_as_long_as_its_model(world: World) -> None:
    put(world, name := description_name("digits"))
    assert not world.machine.is_orphan(name)
    world.do(c.CancelJob("job1"))
    world.do(c.Undeploy("digits"))
    assert world.machine.namespace.find(name) is None


def test_a_description_by_an_admin_is_still_the_owners(world: World) -> None:
    put(world, name := description_name("digits"), ADMIN)
    with pytest.raises(PermissionDenied, match="model digits belongs to"):
        put(world, name, BOB)
    put(world, name)
    assert world.machine.namespace.find(name).version == 2
