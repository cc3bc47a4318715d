"""Which versions have secrets and ports, and for how long."""

import pytest

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.coordinator.backup_file import for_a_report
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetSecret
from idunno.coordinator.state_machine.schema.team_commands import Share, Transfer
from idunno.models.hosted.access import NO_ACCESS
from idunno.wire.calls import Actor, Role
from idunno.wire.http_keys import actor_name
from tests.support.state_machine import ALICE, BOB, N1, SYSTEM, World, machine_from, snapshot_of, user
from tests.unit.features.secrets.versions import FILE, MODEL, PORT, ROOT, TOKEN, deploy, given, set_up


@pytest.fixture
def world():
    world = World.newest()
    for number, name in enumerate(("alice", "bob")):
        world.do(c.AddUser(user(name, i=60 + number), "t-user"), SYSTEM)
    world.do(SetSecret("TOKEN", b"of alice"))
    return world


@pytest.mark.parametrize("gift", [Share(MODEL, "alice", "bob"), Transfer(MODEL, "alice", "bob")])
@pytest.mark.parametrize("other", [BOB, ROOT])
def test_secrets_stay_with_the_code_of_their_user(world, gift, other):
    hers = deploy(world)
    world.do(gift)
    with pytest.raises(PermissionDenied):
        deploy(world, actor=other, keep_owner=True)
    assert given(world, deploy(world, NO_ACCESS, other, keep_owner=True)) == []
    world.do(SetSecret("TOKEN", b"of the other"), other)
    assert given(world, deploy(world, actor=other, keep_owner=True)) == [b"of the other"]
    world.do(c.Rollback("m", hers, (N1,)), other)
    assert given(world, hers) == [b"of alice"]


@pytest.mark.parametrize(("access", "actor"), [(TOKEN, ALICE), (FILE, ALICE), (PORT, ROOT)])
def test_the_deployer_must_have_uploaded_every_file(world, access, actor):
    for how in ({"stored_by": BOB}, {"stored_by": Actor("other@local", Role.ADMIN)}, {"folder": "shared"}):
        with pytest.raises(PermissionDenied):
            deploy(world, access, actor, **how)
    deploy(world, access, actor)


@pytest.mark.parametrize("actor", [Actor(actor_name("alice", "k1"), Role.ADMIN, "k1"), SYSTEM])
def test_limited_keys_and_nodes_have_none(world, actor):
    assert isinstance(world.apply(SetSecret("TOKEN", b"x"), actor).error, PermissionDenied)
    for access in (TOKEN, FILE, PORT):
        with pytest.raises(PermissionDenied):
            deploy(world, access, actor)


@pytest.mark.parametrize("access", [TOKEN, FILE])
def test_the_next_user_of_a_revoked_name_revives_nothing(world, access):
    kept, serving = deploy(world, access), deploy(world, access)
    world.do(c.RevokeUser("alice"), ROOT)
    assert not world.machine.secrets.records()
    world.do(c.RevokeUser("alice"), ROOT)
    world.do(c.AddUser(user("alice", i=70), "t-user"), SYSTEM)
    world.do(SetSecret("TOKEN", b"of the next"))
    for command in (c.Rollback("m", kept, (N1,)), c.SetLoaded("m", True, (N1,))):
        assert isinstance(world.apply(command).error, Conflict)
    assert set_up(world, kept) == set_up(world, serving) == "failed"
    assert not any(one.workers for one in world.machine.registry.versions("m"))


def test_a_secret_that_returns_revives_the_serving_version_but_no_failed_deploy(world):
    serving, loading = deploy(world), deploy(world, ready=False)
    world.do(RemoveSecret("TOKEN"))
    assert set_up(world, serving) == "failed"
    world.do(SetSecret("TOKEN", b"again"))
    assert set_up(world, serving) == "deployed"
    assert world.machine.registry.version("m", loading).state == "failed"


def test_env_files_live_as_long_as_their_versions_and_are_in_no_dump(world):
    first, second = (deploy(world, FILE, sealed_env=sealed) for sealed in (b"first file", b"second file"))
    world.machine = machine_from(snapshot_of(world.machine))
    assert (given(world, first), given(world, second)) == ([b"first file"], [b"second file"])
    assert not any(one in snapshot_of(for_a_report(world.machine)) for one in (b"first file", b"of alice"))
    assert isinstance(world.apply(RemoveSecret("m@1")).error, InvalidArgument)
    world.do(c.Undeploy("m"))
    assert [one.name for one in world.machine.secrets.records()] == ["TOKEN"]
