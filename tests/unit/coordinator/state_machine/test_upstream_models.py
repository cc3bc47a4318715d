# Only admins choose the addresses of a model that names servers.
from __future__ import annotations

import pytest

from idunno.base.errors import PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.kinds import upstream
from tests.support.state_machine import ADMIN, ALICE, N1, SYSTEM, World, block, machine_from, node, snapshot_of


def deploy(world, actor, *, stored_by=None, trial=None, assign=(N1,)):
    name = f"settings-{len(world.log)}"
    files = (ModelFile(upstream.FILE, name, world.put(name, "x", stored_by or actor), 10, (block("x"),)),)
    return world.do(c.Deploy("digits", upstream.KIND, files, 0, 0, 1_000, 0, 0, assign, trial), actor).version


@pytest.mark.parametrize(("actor", "stored_by"), [(ALICE, ALICE), (ALICE, ADMIN), (ADMIN, ALICE), (ADMIN, SYSTEM)])
def test_an_admin_must_store_and_deploy_the_addresses(actor, stored_by):
    world = World.newest()
    with pytest.raises(PermissionDenied):
        deploy(world, actor, stored_by=stored_by)
    deploy(world, ADMIN)
    assert machine_from(snapshot_of(world.machine)).registry.get("digits").is_upstream


def test_what_an_earlier_leader_has_accepted_has_no_mark():
    world = World()
    world.do(c.RaiseVersion(5), ADMIN)
    deploy(world, ALICE)
    world.do(c.RaiseVersion(6), ADMIN)
    assert not world.machine.registry.get("digits").is_upstream


@pytest.mark.parametrize(
    "command",
    [
        c.Promote("digits", 100),
        c.Rollback("digits", 2, (N1,)),
        c.SetLoaded("digits", False),
        c.SetApplication(ApplicationRecord("app", (StageRecord((VariantRecord("digits", 2),), "split"),))),
    ],
)
def test_the_owner_of_the_serving_version_cannot_choose_an_admins_addresses(command):
    world = World.newest()
    world.deployed()
    world.do(c.ReportWorker("digits", deploy(world, ADMIN, trial=1), N1), SYSTEM)
    if isinstance(command, c.Rollback):
        world.do(c.Promote("digits", 100), ADMIN)
        world.do(c.Rollback("digits", 1, (N1,)), ADMIN)
        world.do(c.ReportWorker("digits", 1, N1), SYSTEM)
    assert world.machine.registry.get("digits").owner == ALICE.name
    with pytest.raises(PermissionDenied, match="only admins"):
        world.do(command, ALICE)
    world.do(command, ADMIN)


@pytest.mark.parametrize(("error", "state"), [("", "deployed"), ("no key", "failed")])
def test_nodes_without_the_key_do_not_fail_a_version_that_another_is_loading(error, state):
    world, nodes = World(begun=False), [node(i, voter=True) for i in range(1, 6)]
    world.do(c.Genesis("c" * 32, tuple(nodes), b"k" * 32, (), machine_version=6), SYSTEM)
    deploy(world, ADMIN, assign=tuple(one.node for one in nodes))
    for one in nodes[1:]:
        assert world.do(c.ReportWorker("digits", 1, one.node, "no key"), SYSTEM).state == "undeployed"
    assert world.do(c.ReportWorker("digits", 1, N1, error), SYSTEM).state == state
