"""The trash and what goes into it: deleted files that come back, what expires, what is purged."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.base.errors import NotFound, PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.effects import BlocksFreed, RetentionChanged
from idunno.coordinator.state_machine.state import namespace as ns
from idunno.coordinator.state_machine.state import trash
from tests.support.state_machine import ADMIN, ALICE, BOB, SYSTEM, World, block, machine_from, snapshot_of, user
from tests.unit.coordinator.state_machine.support import small


def test_what_was_deleted_comes_back_with_its_numbers_and_a_retry_finds_it() -> None:
    world = World()
    world.put("a", "1", put="p1")
    world.put("a", "2", put="p2")
    world.do(c.DeleteFile("a"), request="r1")
    assert world.put("a", "3") == 3
    assert world.do(c.RestoreTrash("a"), request="r2").versions == 2
    assert [v.version for v in world.machine.namespace.history("a")] == [1, 2, 3]
    assert world.do(c.BeginPut("p1", "a")).committed.blocks == (block("1"),)
    assert world.do(c.RestoreTrash("a"), request="r2").versions == 0  # the same request again
    with pytest.raises(NotFound, match="the trash has no version of 'a'"):
        world.do(c.RestoreTrash("a"), request="r3")
    assert world.machine.namespace.trash.versions == 0


def test_one_gets_back_what_is_ones_own_whoever_used_the_name_since() -> None:
    world = World.newest()
    world.put("notes", "1")
    world.do(c.DeleteFile("notes"), request="d1")
    with pytest.raises(PermissionDenied, match="notes in the trash belongs to alice"):
        world.do(c.RestoreTrash("notes"), BOB, "early")
    world.put("notes", "bob's", BOB)
    world.do(c.DeleteFile("notes"), BOB, "d2")
    for count in (1, 0):  # the second time the same request
        assert world.do(c.RestoreTrash("notes"), request="r1").versions == count
        assert [(v.version, v.owner) for v in world.machine.namespace.history("notes")] == [(1, "alice")]
    with pytest.raises(PermissionDenied, match="notes belongs to alice"):
        world.do(c.RestoreTrash("notes"), BOB, "r2")
    world.do(c.DeleteFile("notes"), request="d3")
    assert world.do(c.RestoreTrash("notes"), BOB, "r3").versions == 1
    world.do(c.DeleteFile("notes"), BOB, "d4")
    assert world.do(c.RestoreTrash("notes"), ADMIN, "r4").versions == 2  # everybody's
    assert machine_from(snapshot_of(world.machine)).digest() == world.machine.digest()


def test_the_puts_that_deletions_know_are_bounded_and_one_that_was_forgotten_counts_once() -> None:
    world = World.newest()
    world.do(small("p1", "a"))
    world.do(c.DeleteFile("a"), request="r1")
    for number in range(ns.GONE_PUTS_KEPT):
        world.do(small(f"q{number}", "a"))
    world.do(c.DeleteFile("a"), request="r2")
    namespace = world.machine.namespace
    assert (namespace.made("p1"), namespace.made("q0")) == (None, ("a", 2))
    again = world.do(small("p1", "a"))
    world.do(c.RestoreTrash("a"), request="r3")
    assert [v.version for v in namespace.history("a") if v.request == "p1"] == [again.version]
    assert world.do(small("p1", "a")) == again
    assert len(namespace.history("a")) == ns.GONE_PUTS_KEPT + 2


def test_a_put_that_is_retried_when_its_version_has_expired_and_was_purged_overwrites_nothing() -> None:
    world = World.newest()
    old = world.do(small("p1", "a"))
    new = world.do(small("p2", "a"))
    world.do(c.Expire("a", (1,)), SYSTEM)
    world.do(c.Purge((1,)))
    for _ in range(2):
        assert world.do(small("p1", "a")) == old
        assert world.do(c.BeginPut("p1", "a")).committed.version == 1
        assert world.machine.namespace.latest("a").version == new.version
        world.machine = machine_from(snapshot_of(world.machine))
    world.do(c.DeleteFile("a"), request="r1")
    assert world.do(small("p1", "a")) == old
    world.do(c.RestoreTrash("a"), request="r2")
    assert (world.do(small("p1", "a")), world.do(small("p2", "a"))) == (old, new)


def test_of_versions_that_are_purged_a_day_after_they_were_made_no_put_is_kept() -> None:
    world = World.newest()
    world.do(small("p1", "a"))
    world.now_ms += ns.RETRY_WINDOW_MS // 2
    for number in (2, 3):
        world.do(small(f"p{number}", "a"))
    world.do(c.Expire("a", (1, 2)), SYSTEM)
    world.now_ms += ns.RETRY_WINDOW_MS // 2
    world.do(c.Purge((1,)))
    assert [world.machine.namespace.made(f"p{number}") for number in (1, 2, 3)] == [None, ("a", 2), ("a", 3)]


def test_the_puts_of_purged_versions_are_bounded_the_oldest_versions_are_forgotten() -> None:
    world = World.newest()
    for number in range(ns.GONE_PUTS_KEPT + 3):
        world.do(small(f"p{number}", "a"))
    world.do(c.Expire("a", (1,)), SYSTEM)
    world.do(c.Expire("a", tuple(range(2, ns.GONE_PUTS_KEPT + 3))), SYSTEM)
    world.do(c.Purge((2,)))
    world.do(c.Purge((1,)))  # younger ones went before
    made = machine_from(snapshot_of(world.machine)).namespace.made
    assert [made(f"p{number}") for number in range(4)] == [None, None, ("a", 3), ("a", 4)]
    assert [world.machine.namespace.made(f"p{number}") for number in range(3)] == [None, None, ("a", 3)]


def test_a_version_is_the_one_of_a_time_only_when_none_that_is_gone_was() -> None:
    """Full disks purge from the middle; what expired before comes back by a restore."""
    world = World.newest()
    for number in range(1, 6):
        world.now_ms = number * 1_000
        world.put("log", str(number))
    for version in (1, 2, 3):
        world.do(c.Expire("log", (version,)), SYSTEM)
    world.do(c.Purge((2, 3)))
    world.do(c.RestoreTrash("log"), request="r1")
    as_of = world.machine.namespace.as_of
    assert [as_of("log", at_ms).version for at_ms in (1_000, 1_999, 4_000, 9_000)] == [1, 1, 4, 5]
    for at_ms in (2_000, 3_999):
        with pytest.raises(NotFound, match="log had versions 2 to 3 after version 1"):
            as_of("log", at_ms)


def test_what_another_had_under_the_name_in_between_is_not_passed_over() -> None:
    world = World.newest()
    world.put("notes", "hers")
    world.now_ms = 2_000
    world.do(c.DeleteFile("notes"), request="d1")
    world.put("notes", "his", BOB)
    world.now_ms = 3_000
    world.do(c.DeleteFile("notes"), BOB, "d2")
    world.do(c.RestoreTrash("notes"), request="r1")
    as_of = world.machine.namespace.as_of
    with pytest.raises(NotFound, match="notes had version 2 after version 1"):
        as_of("notes", 2_500)
    assert [as_of("notes", at_ms).version for at_ms in (1_500, 3_000)] == [1, 1]


def test_what_is_purged_is_gone_and_frees_only_what_nothing_else_refers_to() -> None:
    world = World()
    world.put("a", "shared")
    world.put("a", "own")
    world.put("b", "shared")
    assert world.apply(c.DeleteFile("a"), request="r1").effects[1:] == ()  # its blocks are in the trash
    applied = world.apply(c.Purge((1, 7)))
    assert applied.result.versions == 2  # type: ignore[union-attr]
    assert applied.effects == (BlocksFreed((block("own").block,)),)
    assert world.do(c.Purge((1,))).changed is False
    assert world.machine.references.count(block("shared").block) == 1


def test_the_systems_own_names_have_no_trash() -> None:
    world = World()
    world.put(".idunno/jobs/j/input", "x")
    applied = world.apply(c.DeleteFile(".idunno/jobs/j/input"), request="r1")
    assert applied.effects[1:] == (BlocksFreed((block("x").block,)),)
    assert world.machine.namespace.trash.versions == 0


def test_the_trash_is_bounded_the_oldest_goes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trash, "TRASH_VERSIONS_MAX", 2)
    world = World()
    for name in ("a", "b", "c"):
        world.put(name, name)
        applied = world.apply(c.DeleteFile(name), request=f"r-{name}")
    assert applied.effects[1:] == (BlocksFreed((block("a").block,)),)
    assert [entry.name for entry in world.machine.namespace.trash.entries.values()] == ["b", "c"]


@pytest.mark.parametrize(
    ("versions", "age_ms", "gone"),
    [(2, 0, (1, 2, 3)), (9, 0, ()), (1, 0, (1, 2, 3, 4)), (0, 1_500, (1, 2, 3)), (0, 9_000, ()), (2, 2_500, (1, 2))],
)
def test_what_is_beyond_every_limit_expires_but_never_the_current_version(
    versions: int, age_ms: int, gone: tuple[int, ...]
) -> None:
    world = World()
    for i in range(1, 6):
        world.now_ms = i * 1_000
        world.put("a", str(i))
    world.do(c.SetRetention("a", versions, age_ms))
    rule = world.machine.namespace.retention.rule_for("a", "alice")
    assert rule is not None
    assert trash.expired(world.machine.namespace.history("a"), rule, 6_000 - age_ms, 1_000) == gone
    assert trash.expired(world.machine.namespace.history("a"), rule, 6_000 - age_ms, 1) == gone[:1]


def test_the_longest_prefix_and_then_ones_own_rule_decides() -> None:
    world = World()
    for prefix, count, actor in (("", 9, ADMIN), ("logs/", 5, ADMIN), ("logs/", 3, ALICE), ("logs/x", 1, BOB)):
        world.do(c.SetRetention(prefix, count), actor)
    rule_for = world.machine.namespace.retention.rule_for
    kept = [(name, owner, rule_for(name, owner)) for name in ("a", "logs/x") for owner in ("alice", "bob", "carol")]
    assert [rule.versions for _, _, rule in kept if rule] == [9, 9, 9, 3, 1, 5]
    assert world.do(c.SetRetention("", 0, 0), ADMIN).changed
    assert rule_for("a", "bob") is None


def test_an_admin_makes_room_among_the_rules_of_others_and_a_name_that_is_freed_has_none() -> None:
    world = World.newest()
    world.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
    for prefix, actor in (("logs/", ADMIN), ("logs/", ALICE), ("logs/", BOB), ("a/", ALICE), ("b/", BOB)):
        world.do(c.SetRetention(prefix, 3), actor)

    def rules() -> list[tuple[str, str]]:
        return [(rule.prefix, rule.owner) for rule in world.machine.namespace.retention.rules()]

    assert world.do(c.SetRetention("logs/"), BOB).changed
    assert rules() == [("logs/", ""), ("logs/", "alice"), ("a/", "alice"), ("b/", "bob")]
    assert world.do(c.SetRetention("logs/"), ADMIN).changed
    assert rules() == [("a/", "alice"), ("b/", "bob")]
    assert not world.do(c.SetRetention("logs/"), ADMIN).changed
    world.do(c.RevokeUser("alice"), ADMIN)
    assert len(rules()) == 2  # what is hers is there, and kept as she said
    assert RetentionChanged() in world.apply(c.RevokeUser("alice"), ADMIN).effects
    assert rules() == [("b/", "bob")]


@given(
    st.sets(st.tuples(st.text("ab", max_size=3), st.sampled_from(["", "alice", "bob"])), max_size=8),
    st.text("ab", max_size=4),
    st.sampled_from(["alice", "carol"]),
)
def test_the_rule_found_by_its_length_is_the_best_of_all(rules: set[tuple[str, str]], name: str, owner: str) -> None:
    retention = trash.Retention()
    for prefix, whose in sorted(rules):
        retention.set(trash.RetentionRule(prefix, whose, 1))
    meant = [rule for rule in retention.rules() if name.startswith(rule.prefix) and rule.owner in ("", owner)]
    best = max(meant, key=lambda rule: (len(rule.prefix), rule.owner != ""), default=None)
    assert retention.rule_for(name, owner) == best == trash.Retention(retention.rules()).rule_for(name, owner)
    roots = retention.roots()
    assert all(not one.startswith(other) for one in roots for other in roots if one is not other)
    assert all(any(rule.prefix.startswith(root) for root in roots) for rule in retention.rules())


def test_a_rule_is_looked_up_twice_for_each_length_of_a_prefix_not_compared_with_all() -> None:
    looks = 0

    class Watched(dict[tuple[str, str], trash.RetentionRule]):
        def get(self, *args: Any) -> Any:
            nonlocal looks
            looks += 1
            return super().get(*args)

        def values(self) -> Any:
            raise AssertionError("all rules were walked over")

    rules = tuple(trash.RetentionRule("logs/", f"u{number}", 1) for number in range(1_000))
    retention = trash.Retention((*rules, trash.RetentionRule("l", "", 1)))
    retention._rules = Watched(retention._rules)
    assert retention.rule_for("logs/x", "alice") == trash.RetentionRule("l", "", 1)
    assert looks == 4
