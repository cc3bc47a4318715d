# Keys for HTTP in the replicated machine: whose they are, and when they end.
from __future__ import annotations

import msgspec
import pytest

from idunno.base.errors import Conflict, Exhausted, IdunnoError, InvalidArgument, PermissionDenied, Unauthenticated
from idunno.coordinator.backup_file import for_a_report, without_secrets
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.effects import RosterChanged
from idunno.coordinator.state_machine.schema.key_commands import NoteKeyUse
from idunno.coordinator.state_machine.state import roster as r
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    HOUR_MS,
    SYSTEM,
    World,
    key,
    machine_from,
    snapshot_of,
    token,
    user,
)

SHOP = user("shop", i=60)


def test_a_key_brings_its_user_whose_name_nobody_else_gets() -> None:
    world = World.newest()
    applied = world.apply(c.AddKey(key("k1", "shop"), SHOP), ADMIN)
    assert applied.effects == (RosterChanged(),)
    assert not world.do(c.AddKey(key("k1", "shop"), SHOP), ADMIN).changed  # a retry
    world.do(c.AddKey(key("k2", "shop", b"2" * 32), user("shop", i=61)), ADMIN)  # the user is there
    with pytest.raises(Conflict, match="the name shop is in use"):
        world.do(c.AddUser(user("shop", i=62), "t-user"), SYSTEM)
    with pytest.raises(Conflict, match="shop has the role user here"):
        world.do(c.AddKey(key("k3", "shop"), user("shop", "admin")), ADMIN)
    back = machine_from(snapshot_of(world.machine)).roster
    assert [(one.token, one.user, one.created_by) for one in back.tokens()[2:]] == [
        ("k1", "shop", "root"),
        ("k2", "shop", "root"),
    ]
    assert [one.name for one in back.users()] == ["shop"]


def test_keys_end_with_their_user() -> None:
    world = World.newest()
    world.do(c.AddKey(key("k1", "shop"), SHOP), ADMIN)
    world.do(c.RevokeUser("shop"), ADMIN, "r1")
    with pytest.raises(Conflict, match="shop was revoked"):
        world.do(c.AddKey(key("k2", "shop"), SHOP), ADMIN)
    world.do(c.RevokeUser("shop"), ADMIN, "r2")
    world.do(c.AddUser(user("shop", i=62), "t-user"), SYSTEM)  # somebody else by now
    first = world.machine.roster.token("k1")
    assert first is not None
    assert first.revoked


def test_a_key_holds_until_it_is_revoked_and_is_forgotten_a_month_later() -> None:
    world = World.newest()
    world.do(c.AddKey(key("k1", "shop"), SHOP), ADMIN)
    for now_ms in (1, 2, 3):
        world.now_ms = now_ms * (HOUR_MS + r.TOKEN_KEPT_MS)
        world.do(c.AddToken(token(f"t{now_ms}", "user", world.now_ms)), ADMIN)
        assert world.machine.roster.token("k1") is not None
    assert world.apply(c.RevokeToken("k1"), ADMIN).effects == (RosterChanged(),)
    world.do(c.AddToken(token("t4", "user", world.now_ms)), ADMIN)
    assert world.machine.roster.token("k1") is not None
    for _ in range(31 * 24):  # longer steps count as time in which the cluster was off
        world.now_ms += HOUR_MS
        world.machine.advance_time(world.now_ms)
    world.do(c.AddToken(token("t5", "user", world.now_ms)), ADMIN)
    assert world.machine.roster.token("k1") is None


def test_no_key_lets_anybody_join_and_no_token_is_a_key() -> None:
    world = World.newest()
    world.do(c.AddKey(key("k1", "shop"), SHOP), ADMIN)
    with pytest.raises(Unauthenticated):
        world.do(c.AddUser(user("eve", i=62), "k1"), SYSTEM)
    with pytest.raises(InvalidArgument, match="only keys for HTTP"):
        world.do(c.AddToken(msgspec.structs.replace(token("t9", "user"), user="shop")), ADMIN)
    for bad in (token("k2", "user"), key("k2", "other"), msgspec.structs.replace(key("k2", "shop"), expires_ms=-5)):
        with pytest.raises(InvalidArgument):
            world.do(c.AddKey(bad, SHOP), ADMIN)


def test_a_user_manages_only_keys_in_her_own_name_and_not_by_a_key() -> None:
    world = World.newest()
    world.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
    world.do(c.AddKey(key("k1", "shop"), SHOP), ADMIN)
    own, login = key("k2", "alice"), msgspec.structs.replace(key("k2", "alice"), role="ci")
    for command, actor in [
        (c.AddKey(key("k2", "shop"), SHOP), ALICE),
        (c.AddKey(own, user("alice", "admin")), ALICE),
        (c.AddKey(login, msgspec.structs.replace(user("alice"), is_ci=True)), ALICE),
        (c.AddKey(own, user("alice")), Actor("alice", Role.USER, "k0")),
        *((c.RevokeToken(other), ALICE) for other in ("k1", "t-node")),
    ]:
        with pytest.raises((PermissionDenied, Conflict)):
            world.do(command, actor)
    for number in range(r.OWN_KEYS_MAX):
        world.do(c.AddKey(key(f"own{number}", "alice"), user("alice")), ALICE)
    with pytest.raises(Exhausted):
        world.do(c.AddKey(own, user("alice")), ALICE)
    assert world.do(c.RevokeToken("own0"), ALICE).changed
    assert world.do(c.AddKey(own, user("alice")), ALICE).changed


def test_the_revoked_keys_of_one_user_do_not_fill_the_roster() -> None:
    world = World.newest()
    world.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
    for number in range(2 * r.OWN_KEYS_MAX):
        world.do(c.AddKey(key(f"own{number}", "alice"), user("alice")), ALICE)
        world.do(c.RevokeToken(f"own{number}"), ALICE)
    assert sum(one.user == "alice" for one in world.machine.roster.tokens()) == r.OWN_KEYS_MAX + 1


def test_users_get_keys_only_from_version_12_on() -> None:
    world = World()
    world.do(c.RaiseVersion(11), ADMIN)
    world.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
    with pytest.raises(PermissionDenied):
        world.do(c.AddKey(key("k1", "alice"), user("alice")), ALICE)


def test_the_keys_that_ci_has_created_end_with_its_login() -> None:
    world = World.newest()
    login = msgspec.structs.replace(key("login", "shop"), role="ci")
    world.do(c.AddKey(login, msgspec.structs.replace(SHOP, is_ci=True)), ADMIN)
    world.do(c.AddKey(key("own", "shop"), SHOP), Actor("shop", Role.USER))
    world.do(c.AddKey(key("given", "shop"), SHOP), ADMIN)
    world.do(c.RevokeToken("login"), ADMIN)
    assert [one.token for one in world.machine.roster.tokens() if one.revoked] == ["login", "own"]


def test_a_stored_key_names_all_apps_and_a_new_one_none() -> None:
    assert (key("old", "shop").named, key("new", "shop", names_apps=True).named) == (("*",), ())


def test_clusters_of_the_first_release_know_no_keys() -> None:
    with pytest.raises(IdunnoError, match="this needs 5: `idunno upgrade`"):
        World().do(c.AddKey(key("k1", "shop"), SHOP), ADMIN)


def test_neither_backups_nor_reports_hold_a_hash() -> None:
    world = World.newest()
    world.do(c.AddKey(key("k1", "shop", b"secret hash of a key, 32 bytes.."), SHOP), ADMIN)
    for machine in (without_secrets(world.machine), for_a_report(world.machine)):
        assert b"secret hash" not in snapshot_of(machine)


def expiring(name: str, expires_ms: int) -> c.AddKey:
    return c.AddKey(msgspec.structs.replace(key(name, "shop"), expires_ms=expires_ms), SHOP)


@pytest.mark.parametrize(
    ("allow", "models", "role", "cause"),
    [
        (("deploy",), ("m",), "user", "cannot allow 'deploy'"),
        (("predict",), (), "user", "needs models"),
        ((), ("m",), "user", "needs actions"),
        (("predict",), ("m@2",), "user", "without a version"),
        (("predict",), ("a,b",), "user", "one name for each"),
        (("predict",), ("m",) * 65, "user", "at most 64"),
        (("metrics", "jobs"), ("m",), "reader", "is a reader"),
    ],
)
def test_invalid_rights_are_refused(allow, models, role, cause) -> None:
    with pytest.raises(InvalidArgument, match=cause):
        World.newest().do(c.AddKey(key("k1", "shop", allow=allow, models=models), user("shop", role)), ADMIN)


def test_expired_keys_make_room_for_new_ones() -> None:
    world = World.newest()
    for number in range(r.TOKENS_MAX - len(world.machine.roster.tokens())):
        world.do(expiring(f"k{number}", number and world.now_ms + 60_000), ADMIN)
    world.now_ms += 61_000
    world.do(expiring("new", 0), ADMIN)
    assert [one.token for one in world.machine.roster.tokens() if one.user] == ["k0", "new"]


def test_key_keeps_its_lifetime_when_time_is_set_back() -> None:
    world = World.newest()
    world.now_ms = 100_000
    world.do(expiring("k1", 105_000), ADMIN)
    world.do(NoteKeyUse((("k1", 100_000),)), SYSTEM)
    world.do(c.SetTimeBack(50_000), ADMIN)
    stored = world.machine.roster.token("k1")
    assert (stored.expires_ms, stored.used_ms) == (55_000, 50_000)
