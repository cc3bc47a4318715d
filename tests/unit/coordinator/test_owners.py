"""What a name owns, and which names a backup without keys keeps from being taken."""

from __future__ import annotations

from msgspec.structs import replace

from idunno.coordinator import owners
from idunno.coordinator.api import Owned
from idunno.coordinator.backup_file import without_secrets
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ADMIN, BOB, SYSTEM, World, key, machine_from, snapshot_of, user


def team():
    world = World.newest()
    for number, name in enumerate(("alice", "bob", "carol", "idle", "left")):
        world.do(c.AddUser(user(name, i=50 + number), "t-user"), SYSTEM)
    world.do(c.AddKey(key("k1", "shop", requests_per_s=7), replace(user("shop", "admin", 60), key=b"")), ADMIN)
    world.do(c.RevokeUser("left"), ADMIN)
    world.planned(4, 4)
    world.put("notes")
    world.do(c.SetApplication(ApplicationRecord("app", default="0")), BOB)
    for owner in (Actor("carol", Role.USER), Actor("shop", Role.ADMIN), Actor("me@local", Role.ADMIN), SYSTEM):
        world.put(name := f"file{len(world.log)}", actor=owner)
        world.do(c.DeleteFile(name), owner)
    return world.machine


async def test_all_that_a_name_owns_is_counted(monkeypatch):
    monkeypatch.setattr(owners, "FILES_PER_TURN", 1)
    machine = team()
    assert await owners.owned_by(machine, "alice") == Owned(["digits"], [], files=2, jobs=1)
    assert await owners.owned_by(machine, "bob") == Owned(applications=["app"])


def test_a_backup_without_keys_tells_whom_to_reserve_and_what_to_create_again():
    machine = machine_from(snapshot_of(without_secrets(team())))
    reserved = [(one.name, one.role) for one in owners.reserved_owners(machine)]
    assert reserved == [("alice", "user"), ("bob", "user"), ("carol", "user"), ("shop", "admin")]
    assert [one.name for one in owners.revoked_users(machine)] == ["left"]
    missing = owners.left_out_access(machine)
    assert [login["name"] for login in missing["logins_missing"]] == ["alice", "bob", "carol", "idle"]
    assert missing["keys_missing"] == [{"user": "shop", "role": "admin", "requests_per_s": 7, "models": ["*"]}]


def test_owners_are_reserved_if_the_backup_has_no_users():
    machine = team()
    machine.roster = Roster(replace(machine.roster.state(), users=(), tokens=()))
    assert [one.name for one in owners.reserved_owners(machine)] == ["alice", "bob", "carol", "shop"]


def test_limited_key_is_missed_with_its_limits_and_is_no_login():
    world = World.newest()
    limited = replace(key("k1", "shop", allow=("jobs",), models=("d*",)), expires_ms=86_400_000)
    world.do(c.AddKey(limited, replace(user("shop"), key=b"")), ADMIN)
    world.put(".idunno/jobs/j1/input", "x", Actor("shop@k1", Role.USER, "k1"))
    missing = owners.left_out_access(without_secrets(world.machine))
    (shown,) = missing["keys_missing"]
    assert (shown["allow"], shown["models"], shown["expires"][:10]) == (["jobs"], ["d*"], "1970-01-02")
    assert missing["logins_missing"] == []
