# The cluster's time: what a leader stamps with, whatever clocks show.
from __future__ import annotations

import pytest

from idunno.coordinator.clock import HOLD_MS, NEVER_SET_MS, SLEW_DIVISOR, STARTUP_WAIT_MS, ClusterClock

TODAY = 1_798_000_000_000
DAY, YEAR = 86_400_000, 365 * 86_400_000


class Watch:
    """A clock that is looked at each second, as a node does it; `clocks` are off by so much, its
    own first."""

    def __init__(self, *off: int, members: int = 0, machine_ms: int = TODAY - DAY) -> None:
        self.clock, self.off = ClusterClock(), list(off)
        self.members, self.machine_ms, self.steady_ms = members or len(off), machine_ms, 5_000

    @property
    def true_ms(self) -> int:
        return TODAY + self.steady_ms

    def run(self, ms: int) -> None:
        for _ in range(0, ms, 1_000):
            self.clock.observe([self.true_ms + off for off in self.off], self.members, self.steady_ms)
            before_ms, self.machine_ms = self.machine_ms, self.clock.now_ms(self.machine_ms, self.steady_ms)
            assert self.machine_ms >= before_ms, "it goes back"
            self.steady_ms += 1_000

    @property
    def wrong_ms(self) -> int:
        """By how much the last stamp was."""
        return self.machine_ms - (self.true_ms - 1_000)


def test_one_node_alone_follows_its_clock_but_not_a_moment_of_madness() -> None:
    watch = Watch(0)
    watch.run(1_000)
    assert watch.wrong_ms == 0, "a day has passed since the last stamp"
    for wrong in (10 * YEAR, -300_000, -10 * YEAR):
        watch.off = [wrong]
        watch.run(3_000)
        assert watch.wrong_ms == 0
        watch.off = [0]
        watch.run(1_000)
        assert watch.wrong_ms == 0
    watch.off = [8 * 3_600_000]  # a virtual machine that was suspended
    watch.run(HOLD_MS + 2_000)
    assert watch.wrong_ms == 8 * 3_600_000


def test_a_board_without_a_battery_goes_on_from_the_log_until_its_clock_is_set() -> None:
    watch = Watch(-TODAY)
    watch.run(300_000)
    assert abs(watch.wrong_ms + DAY) < 300_000 // SLEW_DIVISOR + 5_000
    watch.off = [0]
    watch.run(2_000)
    assert watch.wrong_ms == 0
    assert TODAY > NEVER_SET_MS


def test_a_majority_is_right_and_of_two_the_earlier() -> None:
    for off in ((10 * YEAR, 0, 0), (-DAY, 50, 20), (0, 10 * YEAR, 0, -YEAR, 30), (0, 10 * YEAR), (10 * YEAR, 0)):
        watch = Watch(*off)
        watch.run(3_000)
        assert abs(watch.wrong_ms) <= 50, off
        watch.run(2 * HOLD_MS)
        assert abs(watch.wrong_ms) <= 50, off


def test_a_leader_that_is_wrong_waits_for_the_others_clocks() -> None:
    """Right after the start of all nodes; and what nobody answers is not waited for without end."""
    watch = Watch(10 * YEAR, members=3)
    watch.run(2_000)
    assert watch.wrong_ms < 0
    watch.off = [10 * YEAR, 0, 0]
    watch.run(1_000)
    assert watch.wrong_ms == 0
    alone = Watch(0, members=3)
    alone.run(STARTUP_WAIT_MS + 2_000)
    assert alone.wrong_ms == 0


@pytest.mark.parametrize("before", [(), (10 * YEAR, 0, 0)], ids=["since its start", "after a while with others"])
def test_a_wrong_clock_that_was_alone_for_long_gives_way_to_the_others(before: tuple[int, ...]) -> None:
    """A node that cannot lead without them looks at the time nonetheless."""
    clock, steady_ms = ClusterClock(), 5_000
    for clocks, seconds in ((before, 20), ((10 * YEAR,), 100), ((10 * YEAR, 0, 0), 1)):
        for _ in range(seconds if clocks else 0):
            steady_ms += 1_000
            clock.observe([TODAY + steady_ms + off for off in clocks], 3, steady_ms)
            now_ms = clock.now_ms(TODAY, steady_ms)
    assert now_ms == TODAY + steady_ms


def test_time_that_is_ahead_goes_slower_until_the_clocks_have_caught_up() -> None:
    watch = Watch(0, 0, 0)
    watch.run(1_000)
    watch.off = [-300_000] * 3  # they were all ahead by five minutes, and are set right
    watch.run(HOLD_MS + 60_000)
    assert -60_000 // SLEW_DIVISOR - 1_000 < watch.wrong_ms < 0
    watch.run(300_000 * SLEW_DIVISOR)
    assert watch.wrong_ms == -300_000


def test_a_new_leader_goes_on_from_the_last_stamp_and_a_machine_that_was_set_back_is_followed() -> None:
    watch = Watch(0, 0, 0)
    watch.run(1_000)
    watch.machine_ms = TODAY + 10 * YEAR  # another leader's stamp
    watch.run(5_000)
    assert watch.machine_ms > TODAY + 10 * YEAR
    watch.machine_ms = TODAY
    watch.run(1_000)
    assert watch.wrong_ms == 0


def test_who_sets_the_time_back_need_not_wait_until_the_clocks_are_believed() -> None:
    watch = Watch(10 * YEAR)
    watch.run(1_000)
    watch.off = [0]
    watch.run(2_000)
    shown_ms = watch.clock.shows(watch.steady_ms)
    assert shown_ms == watch.true_ms
    watch.machine_ms = shown_ms
    watch.run(3_000)
    assert watch.wrong_ms == 0
