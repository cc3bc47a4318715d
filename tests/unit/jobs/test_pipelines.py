"""What the ledger and the scheduler do with the job of an application."""

from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, NotFound
from idunno.coordinator.state_machine.job_targets import resolve_name
from idunno.coordinator.state_machine.ownership import unaccepted_owners
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.records import versions_of
from idunno.scheduler.core.placement.companions import Companions, Holding
from tests.support.state_machine import ADMIN, ALICE, BOB, N1, SYSTEM, World, machine_from, snapshot_of
from tests.unit.coordinator.state_machine.every_command import FILES


def deploy(world, model, actor=ALICE, workers=0):
    version = world.do(
        c.Deploy(model, "onnx", FILES, workers, 0, 1_000, 0, 0, (N1,)), actor, f"r{len(world.log)}"
    ).version
    world.do(c.ReportWorker(model, version, N1), SYSTEM)


def with_split(version=7):
    """The application `a` is in front of the model `a`."""
    world = World()
    world.do(c.RaiseVersion(version), ADMIN)
    world.deployed("digits")
    deploy(world, "a")
    deploy(world, "b", workers=1)
    variants = VariantRecord("a"), VariantRecord("b"), VariantRecord("digits", shadow=True)
    world.do(c.SetApplication(ApplicationRecord("a", (StageRecord(variants),))), ALICE)
    return world


def submit(world):
    return world.do(c.SubmitJob("job", "a", FILES[0].name, FILES[0].version, "csv", application=True), ALICE)


def test_job_keeps_its_versions_until_it_ends():
    world = with_split()
    submit(world)
    deploy(world, "a")
    world.do(c.RemoveApplication("a"), ALICE)
    world.machine = machine_from(snapshot_of(world.machine))
    assert not submit(world).changed
    job = world.machine.ledger.job("job")
    assert (job.model, versions_of(job)) == ("b", (("a", 1), ("b", 1)))
    assert world.machine.ledger.needs("a", 1)
    with pytest.raises(Conflict, match="unfinished jobs"):
        world.do(c.Undeploy("a"), ALICE)
    world.do(c.CancelJob("job"), ALICE)
    assert not world.machine.ledger.needs("a", 1)


def test_awaited_model_refuses_the_job():
    world = with_split()
    world.do(c.Undeploy("b"), ALICE)
    deploy(world, "b", BOB)
    with pytest.raises(NotFound, match="stage 1 of application a: b was undeployed, and another user"):
        submit(world)


def test_bare_name_is_the_model_if_there_is_one():
    machine = (world := with_split()).machine
    world.do(c.SetApplication(ApplicationRecord("only", (StageRecord((VariantRecord("b"),)),))), ALICE)
    pipelines = [resolve_name(machine, name)[1] for name in ("a", "app:a", "only", "app:only")]
    assert [pipeline and pipeline.name for pipeline in pipelines] == [None, "a", "only", "only"]
    with pytest.raises(NotFound, match="application"):
        resolve_name(machine, "app:b")


def test_schedules_and_streams_judge_the_code_that_they_run():
    machine = (world := with_split()).machine
    world.do(c.Undeploy("b"), ALICE)
    deploy(world, "b", BOB)
    assert unaccepted_owners(machine, "a", ["alice"], in_job=True) == []
    assert unaccepted_owners(machine, "app:a", ["alice"], in_job=True) == ["bob"]
    assert unaccepted_owners(machine, "a", ["alice"]) == ["bob"]


def test_application_needs_the_upgrade():
    with pytest.raises(Conflict, match="idunno upgrade"):
        submit(with_split(version=6))


@pytest.mark.parametrize(("failed", "for_lead"), [(set(), set()), ({"n1"}, {"n2"})])
def test_models_meet_on_a_worker_that_can_hold_both(failed, for_lead):
    lead, follower, companions = ("a", 1), ("b", 1), Companions()
    both = {"n1", "n2"}
    holding = {lead: Holding({"n1"}, set(), both, both), follower: Holding({"n2"}, failed, both, both)}
    companions.add("job", lead, holding)
    assert [companions.nodes(key, holding.__getitem__) for key in holding] == [for_lead, {"n1"}]
    assert companions.remove("job") == ["a", "b"]
    assert not companions.nodes(follower, holding.__getitem__)
