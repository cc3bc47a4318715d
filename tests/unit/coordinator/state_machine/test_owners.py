"""Who gets a model, an application's requests, or a user name, from state machine version 7 on."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.base.errors import Conflict, PermissionDenied, Unauthenticated
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.effects import ApplicationChanged
from idunno.coordinator.state_machine.schema.records import deployer_of, is_reserved, reserved_user
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.node.services.status import broken_applications
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    BOB,
    N1,
    SYSTEM,
    World,
    key,
    machine_from,
    snapshot_of,
    token,
    user,
)
from tests.unit.coordinator.state_machine.every_command import FILES

SHOP = Actor("shop", Role.USER)


def application(*models, mode="join"):
    return ApplicationRecord("both", (StageRecord(tuple(map(VariantRecord, models)), mode),))


def deploy(world, model, actor, **more):
    command = c.Deploy(model, "onnx", FILES, 0, 0, 1_000, 0, 0, (N1,), **more)
    version = world.do(command, actor, f"r{len(world.log)}").version
    world.do(c.ReportWorker(model, version, N1), SYSTEM)


def with_ensemble(version=7, mode="join"):
    """Bob's application calls Alice's boost."""
    world = World()
    world.do(c.RaiseVersion(version), ADMIN)
    world.deployed("digits")
    deploy(world, "boost", ALICE)
    world.do(c.SetApplication(application("digits", "boost", mode=mode)), BOB)
    return world


def awaited(world):
    world.machine = machine_from(snapshot_of(world.machine))
    return [model for model, _ in world.machine.applications.get("both").awaited]


@pytest.mark.parametrize(("taker", "is_called"), [(ALICE, True), (BOB, True), (SHOP, False), (ADMIN, False)])
def test_an_application_calls_a_name_again_only_for_its_former_owner_or_its_own(taker, is_called):
    world = with_ensemble()
    assert ApplicationChanged("both") in world.apply(c.Undeploy("boost"), ALICE).effects
    assert [one.name for one in broken_applications(world.machine)] == ["both"]
    deploy(world, "boost", taker)
    assert awaited(world) == ([] if is_called else ["boost"])
    assert bool(list(broken_applications(world.machine))) != is_called


def test_a_stranger_gains_nothing_by_deploying_and_undeploying_again():
    world = with_ensemble()
    world.do(c.Undeploy("boost"), ALICE)
    for _ in range(2):
        deploy(world, "boost", SHOP)
        deploy(world, "boost", SHOP)
        assert awaited(world) == ["boost"]
        world.do(c.Undeploy("boost"), SHOP)
    deploy(world, "boost", ALICE)
    assert awaited(world) == []


def test_only_a_change_that_accepts_the_new_model_ends_the_wait():
    world = with_ensemble()
    world.do(c.Undeploy("boost"), ALICE)
    world.do(c.SetApplication(application("digits", "boost"), accept=True), BOB)
    deploy(world, "boost", SHOP)
    world.do(c.SetApplication(replace(application("digits", "boost"), cache_s=5)), BOB)
    assert awaited(world) == ["boost"]
    assert world.do(c.SetApplication(application("digits", "boost"), accept=True), BOB).changed
    assert awaited(world) == []


def test_a_model_that_was_undeployed_before_the_upgrade_is_awaited_too():
    world = with_ensemble(version=6)
    world.do(c.Undeploy("boost"), ALICE)
    assert awaited(world) == []
    world.do(c.RaiseVersion(7), ADMIN)
    deploy(world, "boost", SHOP)
    assert awaited(world) == ["boost"]


@pytest.mark.parametrize(("mode", "is_serving"), [("split", True), ("join", False)])
def test_a_split_still_serves_without_one_of_its_models(mode, is_serving):
    world = with_ensemble(mode=mode)
    world.do(c.Undeploy("boost"), ALICE)
    assert [one.is_serving for one in broken_applications(world.machine)] == [is_serving]


def test_an_admin_takes_a_model_unless_it_keeps_its_owner():
    world = with_ensemble()
    deploy(world, "boost", ADMIN, keep_owner=True)
    record = world.machine.registry.get("boost")
    assert (record.version, record.owner, deployer_of(record)) == (2, "alice", "root")
    deploy(world, "boost", ALICE)
    with pytest.raises(PermissionDenied):
        deploy(world, "boost", BOB, keep_owner=True)
    deploy(world, "boost", ADMIN)
    assert (world.machine.registry.get("boost").owner, awaited(world)) == ("root", [])


def test_a_revocation_that_keeps_the_name_can_be_repeated():
    world = World.newest()
    world.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
    changes = [world.do(c.RevokeUser("alice", keep_name=True), ADMIN, request).changed for request in "abc"]
    assert changes == [True, False, False]
    with pytest.raises(Conflict):
        world.do(c.AddUser(user("alice", i=51), "t-user"), SYSTEM)


def with_reserved_name(version):
    world = World()
    world.do(c.RaiseVersion(version), ADMIN)
    world.machine.roster = Roster(replace(world.machine.roster.state(), users=(reserved_user("alice", "user", 1),)))
    return world


@pytest.mark.parametrize("version", [4, 6, 7])
def test_a_reserved_name_is_taken_at_every_version(version):
    with pytest.raises(Conflict):
        with_reserved_name(version).do(c.AddUser(user("alice"), "t-user"), SYSTEM)


def test_a_token_for_a_reserved_name_admits_one_key_under_only_that_name():
    world = with_reserved_name(7)
    world.do(c.AddToken(replace(token("for-alice", "user"), name="alice")), ADMIN)
    with pytest.raises(Unauthenticated):
        world.do(c.AddUser(user("bob"), "for-alice"), SYSTEM)
    world.do(c.AddKey(key("k1", "alice"), replace(user("alice", "reader", 52), key=b"")), ADMIN)
    assert not is_reserved(world.machine.roster.user("alice"))
    assert world.do(c.AddUser(user("alice"), "for-alice"), SYSTEM).user.role == "user"
    with pytest.raises(Conflict):
        world.do(c.AddUser(user("alice", i=51), "for-alice"), SYSTEM)
    world.do(c.RevokeUser("alice"), ADMIN)
    with pytest.raises(Conflict):
        world.do(c.AddUser(user("alice", i=51), "for-alice"), SYSTEM)
