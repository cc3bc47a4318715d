"""The rights of a user for CI, and how they end."""

import hashlib

import pytest

from idunno.base.errors import Conflict, PermissionDenied
from idunno.coordinator import ci_logins
from idunno.coordinator.api import NewCiLogin
from idunno.coordinator.backup_file import without_secrets
from idunno.coordinator.owners import left_out_access, reserved_owners
from idunno.coordinator.refounding import Founding, refound
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.records import CI_ROLE, ModelFile, TokenRecord, UserRecord
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import Needs
from idunno.scheduler.handlers.applications import has_weaker_author
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ALICE, HOUR_MS, SYSTEM, World, block, key, machine_from, snapshot_of, user
from tests.unit.features.secrets.versions import deploy

ADMIN = Actor("root@local", Role.ADMIN)
CI = Actor("ci", Role.USER)
ALLOW = SetConfig("page", ModelConfig(allow_images=True))
UNSET = SetConfig("page", ModelConfig(), ("allow-images",))


def fingerprint(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()


def login(token: str, *models: str, name: str = "ci") -> c.AddKey:
    record = TokenRecord(token, CI_ROLE, fingerprint(token), 0, user=name, models=models)
    return c.AddKey(record, UserRecord(name, "user", fingerprint(name), is_ci=True))


@pytest.fixture
def world() -> World:
    world = World.newest()
    world.do(login("one", "page"), ADMIN)
    return world


def valid(world: World) -> list[str]:
    rosters = world.machine.roster, machine_from(snapshot_of(world.machine)).roster
    live, loaded = ([token for token in ("one", "two") if roster.peer(fingerprint(token))] for roster in rosters)
    assert live == loaded
    return live


def test_one_value_ends_or_all(world: World) -> None:
    world.do(login("two"), ADMIN)
    world.do(c.RevokeToken("one"), ADMIN)
    assert valid(world) == ["two"]
    world.do(c.RevokeUser("ci"), ADMIN)
    assert valid(world) == []


def test_people_and_ci_never_share_a_user(world: World) -> None:
    world.do(c.AddKey(key("k", "alice"), user("alice")), ADMIN)
    with pytest.raises(Conflict, match="not a user for CI"):
        world.do(login("two", "free", name="alice"), ADMIN)
    assert not owner_of(world.machine, "model", "free")
    world.do(c.AddToken(TokenRecord("named", "admin", bytes(32), world.now_ms + HOUR_MS, name="ci")), ADMIN)
    with pytest.raises(Conflict, match="IDUNNO_LOGIN"):
        world.do(c.AddUser(user("ci", "admin", 51), "named"), SYSTEM)


def test_ci_never_becomes_the_owner(world: World) -> None:
    world.do(ALLOW, ADMIN)
    world.do(UNSET, CI)
    for _ in range(2):
        world.deploy("page", actor=CI)
        assert (world.machine.registry.get("page").owner, world.machine.configs.claims()) == (ADMIN.name, {})
        world.do(c.Undeploy("page"), CI)
    world.do(c.Undeploy("page"), ADMIN)
    assert not owner_of(world.machine, "model", "page")


def test_a_restore_without_keys_keeps_the_user_and_its_shares(world: World) -> None:
    world.machine = machine = machine_from(snapshot_of(without_secrets(world.machine)))
    assert left_out_access(machine)["ci_missing"] == ["ci"]
    founding = Founding("f" * 32, bytes(32), tuple(machine.roster.nodes()), (), tuple(reserved_owners(machine)))
    refound(machine, founding, world.now_ms, jobs_go_on=False)
    world.log.append(b"")  # the founding takes an index
    world.do(login("two"), ADMIN)
    assert (valid(world), machine.shares.models_of("ci")) == (["two"], ["page"])


@pytest.mark.parametrize("is_indirect", [False, True])
def test_an_admin_allows_direct_images_until_that_is_unset(world: World, is_indirect: bool) -> None:
    def is_allowed() -> bool:
        return fitting.is_admins(world.machine.roster, world.machine.registry.get("page"))

    with pytest.raises(PermissionDenied, match="only admins"):
        world.do(ALLOW, CI)
    world.do(ALLOW, ADMIN)
    name = ".idunno/models/page/1/entry"
    files = (ModelFile("entry", name, world.put(name, "x", CI), 10, (block("x"),)),)
    needs = Needs(container="amd64")
    world.do(c.Deploy("page", "web", files, 0, 0, 1_000, 0, 0, (), needs=needs, is_indirect=is_indirect), CI, "first")
    assert is_allowed() != is_indirect
    world.do(UNSET, ADMIN)
    assert not is_allowed()


def test_an_admin_hears_of_a_user_who_has_claimed_the_name(world: World) -> None:
    world.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
    world.do(SetConfig("m", ModelConfig(workers=1)), ALICE)
    world.do(login("two", "m"), ADMIN)
    world.do(SetConfig("m", ModelConfig(), ("workers",)), ALICE)
    assert "m belongs to alice" in "".join(ci_logins.notes(world.machine, NewCiLogin("ci", (), b"", "")))
    with pytest.raises(Conflict, match="--keep-owner"):
        world.deploy("m", actor=ADMIN)
    world.deploy("page", actor=Actor("other@local", Role.ADMIN))


def test_an_admin_inherits_the_command_of_ci_only_while_ci_may_deploy_images(world: World) -> None:
    world.do(login("two", "m"), ADMIN)
    deploy(world, NO_ACCESS, CI)
    for command, is_weaker in (
        (login("three"), True),
        (SetConfig("m", ALLOW.given), False),
        (c.RevokeUser("ci"), True),
    ):
        world.do(command, ADMIN)
        assert has_weaker_author(world.machine, world.machine.registry.get("m"), ADMIN) == is_weaker
