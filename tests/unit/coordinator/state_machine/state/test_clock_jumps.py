# Machine time: ages without the time that nobody lived through, and a time that is set back.
from __future__ import annotations

import random

import pytest

from idunno.base.errors import Conflict, PermissionDenied, Unauthenticated
from idunno.base.ids import Index
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.state.leaps import (
    LEAP_MS,
    LEAPS_MAX,
    VOID_MS,
    Leaps,
    time_after,
    time_before,
    with_leap,
)
from idunno.coordinator.state_machine.state.trash import RetentionRule, expired
from tests.support.state_machine import ADMIN, ALICE, HOUR_MS, SYSTEM, World, machine_from, snapshot_of, token, user

DAY, YEAR = 24 * HOUR_MS, 365 * 24 * HOUR_MS


def test_ages_leave_out_what_nobody_lived_through() -> None:
    leaps = with_leap((), 1_000, 1_000 + LEAP_MS)
    assert leaps == (), "an idle cluster is stamped that often"
    leaps = with_leap((), 10 * HOUR_MS, 10 * HOUR_MS + YEAR)
    now_ms = 11 * HOUR_MS + YEAR
    assert time_before(leaps, now_ms, HOUR_MS) == 10 * HOUR_MS + YEAR
    assert time_before(leaps, now_ms, 2 * HOUR_MS) == 9 * HOUR_MS
    assert time_after(leaps, 9 * HOUR_MS, 2 * HOUR_MS) == now_ms
    assert time_after(leaps, 9 * HOUR_MS, 1) == 9 * HOUR_MS + 1


@pytest.mark.parametrize("seed", range(20))
def test_what_is_due_and_when_agree_whatever_the_leaps(seed: int) -> None:
    rng = random.Random(seed)
    leaps: Leaps = ()
    now_ms, lived_ms = HOUR_MS, 0
    things: list[tuple[int, int]] = []  # when, and how long had been lived through by then
    for _ in range(LEAPS_MAX - 1):
        leap_ms = rng.choice([LEAP_MS + 1, DAY, YEAR])
        leaps = with_leap(leaps, now_ms, now_ms + leap_ms)
        now_ms += leap_ms
        for _ in range(3):
            things.append((now_ms, lived_ms))
            passed_ms = rng.randrange(1, LEAP_MS)
            now_ms, lived_ms = now_ms + passed_ms, lived_ms + passed_ms
    for then_ms, before_ms in things:
        age_ms = lived_ms - before_ms
        assert then_ms == time_before(leaps, now_ms, age_ms)
        assert time_after(leaps, then_ms, age_ms) == now_ms


def test_leaps_are_bounded_and_a_long_one_is_never_forgotten() -> None:
    leaps: Leaps = ()
    now_ms = 0
    for length_ms in (10 * YEAR, *[DAY] * 3 * LEAPS_MAX):
        leaps = with_leap(leaps, now_ms, now_ms + length_ms)
        now_ms += length_ms
    assert len(leaps) == LEAPS_MAX
    assert sum(length_ms for _, length_ms in leaps) == now_ms
    assert time_before(leaps, now_ms, YEAR) < 0, "what was before it is not a year older"


def ahead() -> World:
    """For a moment the clocks were ten years ahead; ten hours passed since."""
    world = World.newest()
    world.now_ms = 100 * DAY
    world.put("f", "before")
    world.do(c.AddToken(token("lasting", "user", 300 * DAY)), ADMIN)
    world.now_ms += 10 * YEAR
    world.put("f", "wrong")
    world.do(c.AddToken(token("hour", "user", world.now_ms + HOUR_MS)), ADMIN)
    world.do(c.AddToken(token("two days", "user", world.now_ms + 2 * DAY)), ADMIN)
    world.put("gone")
    world.do(c.DeleteFile("gone"), request="d")
    world.deployed()
    world.now_ms += 10 * HOUR_MS
    world.do(c.AddUser(user("carol"), "two days"), SYSTEM)
    return world


def test_nothing_expires_by_a_clock_that_was_set() -> None:
    world = ahead()
    machine, rule = world.machine, RetentionRule("f", "", age_ms=DAY)
    versions = machine.namespace.history("f")
    assert expired(versions, rule, machine.since(DAY, machine.now_ms), 10) == ()
    for _ in range(25):
        world.now_ms += HOUR_MS
        world.do(c.TakeDigest(), SYSTEM)
    assert expired(versions, rule, machine.since(DAY, machine.now_ms), 10) == (1,)
    not_stamped_yet_ms = machine.now_ms + YEAR
    assert machine.since(DAY, not_stamped_yet_ms) == machine.since(DAY, machine.now_ms)


def test_a_time_that_was_ahead_is_set_back_and_all_answers_make_sense_again() -> None:
    world = ahead()
    with pytest.raises(PermissionDenied):
        world.do(c.SetTimeBack(101 * DAY), ALICE)
    world.do(c.SetTimeBack(101 * DAY), ADMIN)
    machine = world.machine
    assert machine.now_ms == 101 * DAY
    assert machine.leaps == ((100 * DAY, 100 * DAY - 1_000), (101 * DAY, DAY)), "of a day, not of ten years"

    world.put("f", "on its way")  # stamped before the leader knew
    assert machine.now_ms == 101 * DAY
    world.now_ms = 102 * DAY
    world.put("f", "after")
    assert [record.version for record in machine.namespace.history("f")] == [1, 2, 3, 4]
    assert machine.namespace.as_of("f", 100 * DAY + HOUR_MS).version == 1
    assert machine.namespace.as_of("f", 101 * DAY + HOUR_MS).version == 3
    assert machine.namespace.as_of("f", 102 * DAY).version == 4
    (entry,) = machine.namespace.trash.entries.values()
    assert (entry.at_ms, entry.versions[0].created_ms) == (101 * DAY, 101 * DAY)

    left = {token.token: token.expires_ms for token in machine.roster.tokens()}
    assert left["hour"] == 101 * DAY, "it holds no ten years longer"
    assert left["two days"] == 101 * DAY + 38 * HOUR_MS
    assert left["lasting"] == 300 * DAY, "it was forgotten as little as the trash was emptied"
    with pytest.raises(Unauthenticated, match="has expired"):
        world.do(c.AddUser(user("dave", i=53), "hour"), SYSTEM)
    assert all(node.since_ms <= 101 * DAY for node in machine.roster.nodes())
    assert all(user.since_ms <= 101 * DAY for user in machine.roster.users())
    assert all(w.since_ms <= 101 * DAY for m in machine.registry.models() for w in m.workers)


def test_time_in_which_the_cluster_was_off_stays_out_of_ages_when_it_began_with_a_wrong_clock() -> None:
    world = World.newest()
    world.now_ms = 100 * DAY
    world.put("f")
    world.now_ms += 40 * DAY + YEAR  # it was off for 40 days, and the clocks are a year ahead
    world.put("f")
    world.now_ms += HOUR_MS
    world.do(c.SetTimeBack(140 * DAY + HOUR_MS), ADMIN)
    assert world.machine.leaps[1:] == ((140 * DAY, 40 * DAY),)


@pytest.mark.parametrize("ahead_ms", [2_000, HOUR_MS, YEAR])
def test_a_time_that_was_set_back_goes_on_however_long_the_cluster_is_idle(ahead_ms: int) -> None:
    for idle_ms in (ahead_ms // 2, ahead_ms, 2 * ahead_ms):
        world = World.newest()
        world.now_ms = 2 * YEAR
        world.do(c.SetTimeBack(2 * YEAR - ahead_ms), ADMIN)
        world.now_ms += idle_ms - ahead_ms
        world.put("f")
        world.now_ms += VOID_MS
        world.put("f")
        assert world.machine.now_ms == world.now_ms


def test_a_snapshot_from_any_moment_around_it_makes_the_same_machine() -> None:
    world = ahead()
    world.do(c.SetTimeBack(101 * DAY), ADMIN)
    restored = machine_from(snapshot_of(world.machine))
    at = len(world.log)
    world.put("f", "on its way")
    world.now_ms = 102 * DAY
    world.put("f", "after")
    for index, payload in enumerate(world.log[at:], at + 1):
        restored.apply(Index(index), payload)
    assert restored.digest() == world.machine.digest()


def test_time_is_set_back_only_and_not_below_version_five() -> None:
    world = World.newest()
    world.now_ms = DAY
    for to_ms in (0, -1, DAY, 2 * DAY):
        with pytest.raises(Conflict, match="only be set back"):
            world.do(c.SetTimeBack(to_ms), ADMIN)
    old = World()
    old.do(c.RaiseVersion(4), ADMIN)
    old.now_ms = YEAR
    with pytest.raises(Conflict, match="`idunno upgrade` raises it"):
        old.do(c.SetTimeBack(1), ADMIN)
    assert old.machine.leaps == ()
