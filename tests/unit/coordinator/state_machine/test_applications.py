# Applications and trials in the replicated machine.
from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.effects import ApplicationChanged, ModelChanged
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.coordinator.state_machine.state.registry import VERSIONS_KEPT
from idunno.coordinator.state_machine.state.registry_state import FAILURES_ALLOWED, Rollout
from idunno.node.services.status import unready_models
from tests.support.state_machine import ADMIN, BOB, N1, SYSTEM, World, block, machine_from, snapshot_of


def application(*variants, name="app", mode="split", **more):
    return c.SetApplication(ApplicationRecord(name, (StageRecord(variants, mode),), **more))


def on_trial(world, percent):
    files = (ModelFile("model.onnx", "new", world.put("new", "new"), 10, (block("new"),)),)
    version = world.do(c.Deploy("digits", "onnx", files, 0, 0, 1_000, 0, 0, (N1,), trial=percent)).version
    world.do(c.ReportWorker("digits", version, N1), SYSTEM)
    return version


def kept(world):
    return sorted(record.version for record in world.machine.registry.versions("digits"))


def test_a_named_version_stays_until_nobody_names_it() -> None:
    world = World.newest()
    world.deployed()
    effects = world.apply(application(VariantRecord("digits", 1))).effects
    assert effects == (ModelChanged("digits"), ApplicationChanged("app"))
    for _ in range(VERSIONS_KEPT + 2):
        world.deployed()
    restored = machine_from(snapshot_of(world.machine))
    assert restored.digest() == world.machine.digest()
    assert (kept(world)[0], restored.pinned_versions("digits")) == (1, [1])
    with pytest.raises(Conflict, match="application app names version 1 of model digits"):
        world.do(c.Undeploy("digits"))
    world.do(c.RemoveApplication("app"))
    world.deployed()
    assert 1 not in kept(world)
    world.do(c.Undeploy("digits"))


def test_the_same_application_again_changes_nothing_and_keeps_its_owner() -> None:
    world = World.newest()
    command = application(VariantRecord("digits"))
    assert world.do(command).changed
    assert not world.do(command, ADMIN).changed
    with pytest.raises(Conflict, match="already exists"):
        world.do(c.SetApplication(command.application, only_new=True))


def test_nobody_takes_the_requests_for_a_name_of_another() -> None:
    world = World.newest()
    world.deployed()
    with pytest.raises(PermissionDenied, match="model digits belongs to"):
        world.do(application(VariantRecord("other"), name="digits"), BOB)
    with pytest.raises(PermissionDenied, match="name it without a version"):
        world.do(application(VariantRecord("digits", 1)), BOB)
    world.do(application(VariantRecord("digits")))
    with pytest.raises(PermissionDenied, match="application app belongs to"):
        world.deploy("app", BOB)
    for name in ("digits", "app"):
        with pytest.raises(PermissionDenied, match=f" {name} belongs to"):
            world.do(application(VariantRecord("other"), name=f"endpoint.{name}"), BOB)
    world.do(application(VariantRecord("digits"), name="endpoint.shop"))
    with pytest.raises(PermissionDenied, match=r"application endpoint\.shop belongs to"):
        world.deploy("shop", BOB)
    with pytest.raises(Conflict, match=r"idunno app rm endpoint\.shop"):
        world.deploy("shop", ADMIN)


@pytest.mark.parametrize(
    ("command", "error", "text"),
    [
        (application(VariantRecord("digits", 7)), NotFound, "no version 7: it has 1"),
        (application(VariantRecord("digits", shadow=True)), InvalidArgument, "only shadows"),
        (application(VariantRecord("a"), VariantRecord("a")), InvalidArgument, "names a version twice"),
        (application(VariantRecord("a"), mode="choose"), InvalidArgument, "no stage before it"),
        (application(VariantRecord("a", weight=2), mode="join"), InvalidArgument, "only a split has weights"),
        (application(VariantRecord("a"), default="1" * 2000), InvalidArgument, "is 2000"),
        (c.SetApplication(ApplicationRecord("app")), InvalidArgument, "number of stages is 0"),
    ],
)
def test_an_impossible_application_is_refused_with_the_cause(command, error, text) -> None:
    world = World.newest()
    world.deployed()
    with pytest.raises(error, match=text):
        world.do(command)
    assert world.machine.applications.each() == []


def test_a_version_on_trial_serves_only_when_it_is_promoted() -> None:
    world = World.newest()
    world.deployed()
    registry = world.machine.registry
    assert on_trial(world, 10) == 2
    assert (registry.get("digits").version, world.machine.pinned_versions("digits")) == (1, [2])
    world.do(c.Promote("digits", 50))
    assert machine_from(snapshot_of(world.machine)).registry.rollout("digits") == Rollout(2, 50)
    world.do(c.Promote("digits", 100))
    assert (registry.get("digits").version, registry.get("digits").before, registry.rollout("digits")) == (2, 1, None)
    with pytest.raises(NotFound, match="digits has no canary"):
        world.do(c.Promote("digits", 100))


def test_a_rollback_or_the_next_deploy_gives_a_trial_up() -> None:
    world = World.newest()
    world.deployed()
    world.deployed()
    on_trial(world, 0)
    assert world.do(c.Rollback("digits", 0, (N1,))).version == 2
    assert kept(world) == [1, 2]
    on_trial(world, 10)
    world.deployed()
    assert (kept(world), world.machine.registry.rollout("digits")) == ([1, 2, 5], None)


def test_a_trial_that_has_failed_needs_a_decision() -> None:
    world = World.newest()
    world.deployed()
    version = on_trial(world, 10)
    assert not list(unready_models(world.machine))
    for _ in range(FAILURES_ALLOWED):
        world.do(c.Assign("digits", version, N1, "again"), SYSTEM)
        world.do(c.ReportWorker("digits", version, N1, "no weights"), SYSTEM)
    (listed,) = unready_models(world.machine)
    assert (listed.version, listed.has_failed, listed.serving, listed.can_roll_back) == (version, True, 1, True)


def test_a_trial_needs_a_version_that_serves_and_the_new_machine() -> None:
    with pytest.raises(Conflict, match="deploy one first"):
        on_trial(World.newest(), 10)
    old = World()
    old.deployed()
    with pytest.raises(Conflict, match="idunno upgrade"):
        on_trial(old, 10)


def test_settings_change_without_a_new_version() -> None:
    world = World.newest()
    world.deployed()
    assert world.do(c.Configure("digits", 1, 2, 8, 3_000, 1, 4)).changed
    record = world.machine.registry.get("digits")
    assert (record.version, record.state, record.workers_wanted, record.weight) == (1, "deployed", 2, 3_000)
    assert not world.do(c.Configure("digits", 1, 2, 8, 3_000, 1, 4)).changed


# -- rules and references --------------------------------------------------------------------------


def ruled():
    world = World.newest()
    world.deployed()
    on_trial(world, 10)
    world.do(c.SetRule("digits", b"rule"))
    return world


def judgement(world, **more):
    rollout = world.machine.registry.rollout("digits")
    return c.JudgeRollout("digits", rollout.version, rollout.revision, b"evidence", **more)


def test_rule_and_evidence_survive_a_new_share_and_a_snapshot():
    world = ruled()
    world.do(judgement(world), SYSTEM)
    world.do(c.Promote("digits", 50))
    rollout = machine_from(snapshot_of(world.machine)).registry.rollout("digits")
    assert (rollout.percent, rollout.rule, rollout.evidence) == (50, b"rule", b"evidence")


@pytest.mark.parametrize("promote", [True, False])
def test_a_decision_is_applied_and_kept(promote):
    world = ruled()
    with pytest.raises(PermissionDenied):
        world.do(judgement(world, report=b"why", promote=promote), ADMIN)
    world.do(judgement(world, report=b"why", promote=promote), SYSTEM)
    registry = machine_from(snapshot_of(world.machine)).registry
    assert (registry.get("digits").version, kept(world)) == ((2, [1, 2]) if promote else (1, [1]))
    assert (registry.decision("digits").report, len(list(registry.rolled_back()))) == (b"why", not promote)
    world.deployed()
    assert not list(world.machine.registry.rolled_back())


@pytest.mark.parametrize("promote", [True, False])
@pytest.mark.parametrize(
    "meanwhile",
    [
        lambda world: world.do(c.Promote("digits", 100)),
        lambda world: world.do(c.Promote("digits", 20)),
        lambda world: world.do(c.Rollback("digits", 0, (N1,))),
        lambda world: world.do(c.SetRule("digits", b"")),
        lambda world: world.do(judgement(world), SYSTEM),
        lambda world: (on_trial(world, 10), world.do(c.SetRule("digits", b"rule"))),
    ],
)
def test_a_decision_that_has_lost_a_race_is_refused(meanwhile, promote):
    world = ruled()
    late = judgement(world, report=b"why", promote=promote)
    meanwhile(world)
    before = world.machine.registry.state()
    with pytest.raises(Conflict):
        world.do(late, SYSTEM)
    assert world.machine.registry.state() == before


def test_only_the_owner_sets_a_rule_or_a_reference_and_a_reference_stays_with_its_version():
    world = ruled()
    for command in (c.SetRule("digits", b""), c.SetReference("digits", 1, b"table")):
        with pytest.raises(PermissionDenied):
            world.do(command, BOB)
    world.do(c.SetReference("digits", 1, b"table"))
    world.do(c.Promote("digits", 100))
    assert [one.reference for one in world.machine.registry.versions("digits")] == [b"", b"table"]
