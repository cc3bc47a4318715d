"""Versions of a model: which one serves, what a rollback brings back, and which files stay."""

from __future__ import annotations

import random

import pytest

from idunno.base.errors import NotFound, PermissionDenied
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, ModelFile
from idunno.coordinator.state_machine.state.registry import VERSIONS_KEPT
from tests.support.seeds import seeds
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    BOB,
    N1,
    N2,
    N3,
    SYSTEM,
    World,
    block,
    done,
    machine_from,
    snapshot_of,
)


def deploy(world: World, request: str, assign: tuple[NodeId, ...] = (N1,)) -> int:
    """A version with a file of its own, as a client puts it."""
    name = f".idunno/models/digits/{request}/model.onnx"
    if world.machine.namespace.find(name) is None:
        world.put(name, request)
    files = (ModelFile("model.onnx", name, 1, 10, (block(request),)),)
    version = world.do(c.Deploy("digits", "onnx", files, 0, 0, 1_000, 0, 0, assign), ALICE, request).version
    assert isinstance(version, int)
    return version


def report(world: World, version: int, error: str = "", node: NodeId = N1) -> None:
    world.do(c.ReportWorker("digits", version, node, error), SYSTEM)


def serving(world: World) -> int:
    return world.machine.registry.serving("digits").version


def kept(world: World) -> list[int]:
    """The versions whose files are there."""
    return [
        record.version
        for record in sorted(world.machine.registry.versions("digits"), key=lambda one: one.version)
        if all(world.machine.namespace.find(file.name) is not None for file in record.files)
    ]


def served(world: World, versions: int) -> None:
    for version in range(1, versions + 1):
        assert deploy(world, f"d{version}") == version
        report(world, version)
        assert serving(world) == version


def test_the_old_version_serves_until_every_worker_of_the_new_one_is_ready() -> None:
    world = World.newest()
    served(world, 1)
    deploy(world, "d2", (N1, N2))
    assert serving(world) == 1
    report(world, 2)
    assert serving(world) == 1
    report(world, 2, node=N2)
    assert serving(world) == 2


def test_a_version_that_cannot_be_set_up_never_serves_and_goes_with_the_next_deploy() -> None:
    world = World.newest()
    served(world, 1)
    deploy(world, "typo", (N1, N2, N3))
    for node in (N1, N2):
        report(world, 2, "no such operator", node)
        world.do(c.Assign("digits", 2, node, "again"), SYSTEM)
    report(world, 2, "no such operator")
    coming = world.machine.registry.pending("digits")
    assert coming is not None
    assert (coming.state, serving(world), kept(world)) == ("failed", 1, [1, 2])
    report(world, 2, node=N3)  # it was slow, and the deploy has failed since
    assert serving(world) == 1
    assert deploy(world, "d3") == 3
    assert (serving(world), kept(world)) == (1, [1, 3])
    report(world, 3)
    assert (serving(world), kept(world)) == (3, [1, 3])


def test_a_second_deploy_replaces_the_one_that_is_being_set_up_and_a_retry_finds_its_own_version() -> None:
    world = World.newest()
    assert (deploy(world, "d1"), deploy(world, "d2")) == (1, 2)  # nothing served yet
    assert kept(world) == [2]
    report(world, 2)
    assert (deploy(world, "d3"), deploy(world, "d4"), deploy(world, "d3")) == (3, 4, 3)
    assert kept(world) == [2, 4]
    report(world, 3)
    assert serving(world) == 2
    report(world, 4)
    assert (serving(world), deploy(world, "d4")) == (4, 4)


def test_rollbacks_go_back_and_never_forward() -> None:
    world = World.newest()
    served(world, 3)

    def back(to: int = 0, request: str = "") -> int:
        version = world.do(c.Rollback("digits", to, (N1,)), ALICE, request).version
        assert isinstance(version, int)
        return version

    with pytest.raises(PermissionDenied, match="belongs to alice"):
        world.do(c.Rollback("digits", 0, (N1,)), BOB)
    assert (back(request="r1"), serving(world)) == (2, 3)
    report(world, 2)
    assert (serving(world), back(request="r1")) == (2, 2)  # the retry does not go further
    assert (serving(world), back()) == (2, 1)
    report(world, 1)
    with pytest.raises(
        NotFound, match="nothing served before version 1 of digits: the versions that can serve are 1, 2, 3"
    ):
        back()
    assert deploy(world, "d4") == 4
    report(world, 4)
    assert back() == 1  # what served before it, not what had been given up
    report(world, 1)
    assert back(3) == 3
    report(world, 3, "no memory")
    assert (serving(world), kept(world)) == (1, [1, 2, 3, 4])
    with pytest.raises(NotFound, match="digits cannot go back to version 9"):
        back(9)


def test_a_rollback_while_a_new_version_is_being_set_up_gives_that_up() -> None:
    world = World.newest()
    served(world, 2)
    deploy(world, "d3")
    assert world.do(c.Rollback("digits", 0, (N1,)), ALICE, "r").version == 2
    report(world, 3)
    assert (serving(world), kept(world)) == (2, [1, 2])


def test_the_last_ten_versions_stay_and_what_a_job_needs() -> None:
    world = World.newest()
    served(world, 1)
    world.submit("job1")
    served_until = VERSIONS_KEPT + 5
    for version in range(2, served_until + 1):
        deploy(world, f"d{version}")
        report(world, version)
    assert world.machine.ledger.job("job1").model_version == 1
    assert kept(world) == [1, *range(served_until - VERSIONS_KEPT + 2, served_until + 1)]
    world.do(c.CancelJob("job1"))
    deploy(world, "typo")
    assert kept(world) == list(range(served_until - VERSIONS_KEPT + 2, served_until + 2))
    world.do(c.Undeploy("digits"))
    assert world.machine.namespace.names(".idunno/models/", "", 10)[0] == []
    assert world.machine.references == world.machine.recount()


def test_a_model_from_before_the_upgrade_rolls_like_any_other() -> None:
    world = World()
    served(world, 2)
    assert kept(world) == [2]
    world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
    deploy(world, "d3")
    assert serving(world) == 2
    report(world, 3)
    assert world.do(c.Rollback("digits", 0, (N1,))).version == 2


@pytest.mark.parametrize("seed", seeds(40))
def test_once_a_model_serves_nothing_but_lost_workers_or_an_undeploy_ends_that(seed: int) -> None:
    rng, world = random.Random(seed), World.newest()
    served(world, 1)
    for step in range(200):
        model = rng.choice(world.machine.registry.versions("digits"))
        node = rng.choice([N1, N2, N3])
        match rng.randrange(7):
            case 0:
                deploy(world, f"s{step}", tuple(rng.sample([N1, N2, N3], rng.randrange(4))))
            case 1:
                world.apply(c.Rollback("digits", rng.choice([0, 0, model.version]), (node,)))
            case 2:
                world.do(c.Assign("digits", model.version, node, "more"), SYSTEM)
            case 3 if model.version != world.machine.registry.get("digits").version:
                world.do(c.Unassign("digits", model.version, node, "less"), SYSTEM)
            case 4:
                world.submit(f"j{step}")
                assert world.machine.ledger.job(f"j{step}").model_version == serving(world)
            case 5:
                for job in list(world.machine.ledger.unfinished())[:2]:
                    world.do(c.PlanJob(job.job, 1, 1), SYSTEM)
                    world.do(done(job.job, 0, 1), SYSTEM)
            case _:
                is_new = model.version != world.machine.registry.get("digits").version
                report(world, model.version, "broken" if is_new and rng.random() < 0.4 else "", node)
        assert serving(world) > 0, f"step {step}"
        versions = {record.version for record in world.machine.registry.versions("digits")}
        assert {job.model_version for job in world.machine.ledger.unfinished()} <= versions
        assert kept(world) == sorted(versions)
    assert world.machine.references == world.machine.recount()
    snapshot = snapshot_of(world.machine)
    assert snapshot_of(machine_from(snapshot)) == snapshot
