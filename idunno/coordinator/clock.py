# The time in the cluster, with which a leader stamps commands.
#
# Rule 1: The time is what the median clock shows, or this node's clock if that is near it. A change
#         of the clocks counts only after it has held for a while. Until then time goes on by a
#         clock that nobody sets ("steady").
# Rule 2: The time never goes back and never stands still. If it is ahead, it goes a little slower
#         than the clocks.
# Rule 3: This file reads no clock itself.
from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low
from typing import Final

NEVER_SET_MS: Final = 1_672_531_200_000
"""The year 2023. A clock that shows an earlier time has not been set since its machine started:
many clocks begin in 1970."""
NEAR_MS: Final = 1_000
"""Other nodes' clocks are known to within 0.2 s. A clock that is this near to them is as good as
they are."""
STEP_MS: Final = 10_000
"""A smaller difference is followed at once."""
HOLD_MS: Final = 60_000
"""How long the clocks must show another time before it is believed."""
PATIENCE_MS: Final = 10_000
"""How long after its start this node waits for the clocks of others."""
ENOUGH: Final = 3
"""The number of clocks that this node waits for, or more than half of the members' clocks if that
is fewer."""
SLOWER: Final = 20
"""If the time is ahead, it goes slower by one part in this many."""


class ClusterClock:
    """All times are in ms. `steady_ms` is always the time of the same steady clock."""

    def __init__(self) -> None:
        self._began_ms: int | None = None
        self._shown: int | None = None  # the time that the clocks show, minus the steady one
        self._agreed: int | None = None  # the same difference, once it has held
        self._heard = 0  # the largest number of clocks that have shown it
        # The difference that they show instead, and since when.
        self._other: tuple[int, int] | None = None
        self._base = (0, 0)  # a time that this clock gave, and the steady time at that moment
        self._machine_ms = 0

    def look(self, clocks: Sequence[int], members: int, steady_ms: int) -> int:
        """Take in what the clocks show. This node's clock comes first.

        Returns by how much this sets the cluster's time forward or back: mostly 0.
        """
        self._began_ms = steady_ms if self._began_ms is None else self._began_ms
        known = [clock for clock in clocks if clock >= NEVER_SET_MS]
        is_early = steady_ms - self._began_ms < PATIENCE_MS
        if not known or (is_early and len(clocks) < min(ENOUGH, members // 2 + 1)):
            return 0
        middle_ms, agreed = median_low(known), self._agreed
        shown = (clocks[0] if abs(clocks[0] - middle_ms) <= NEAR_MS else middle_ms) - steady_ms
        self._shown = shown
        change = shown - agreed if agreed is not None else 0
        if agreed is not None and abs(change) > STEP_MS and len(known) <= self._heard:
            if self._other is None or abs(shown - self._other[0]) > STEP_MS:
                self._other = shown, steady_ms
            if steady_ms - self._other[1] < HOLD_MS:
                return 0
        self._agreed, self._other = shown, None
        if abs(change) <= STEP_MS:
            self._heard = max(self._heard, len(known))
            return 0
        if len(known) > self._heard:
            # This node was alone with a wrong clock. The times that it gave count only if they were
            # applied.
            self._base = (0, 0)
        self._heard = len(known)
        return change

    def shows(self, steady_ms: int) -> int | None:
        """The time that the nodes' clocks show, whether it is believed yet or not. None while that
        is unknown."""
        return self._shown + steady_ms if self._shown is not None else None

    def now_ms(self, machine_ms: int, steady_ms: int) -> int:
        """The cluster's time. `machine_ms`: machine time. It is behind the cluster's time unless
        another node gave the newer stamp."""
        if machine_ms < self._machine_ms:  # an admin has set it back, so believe the clocks now
            self._base, self._agreed, self._other = (machine_ms, steady_ms), self._shown, None
        self._machine_ms = machine_ms
        given_ms, then_ms = self._base
        passed_ms = steady_ms - then_ms
        slow_ms = given_ms + passed_ms - passed_ms // SLOWER
        believed_ms = self._agreed + steady_ms if self._agreed is not None else 0
        now_ms = max(slow_ms, machine_ms, believed_ms)
        if now_ms > slow_ms:
            self._base = now_ms, steady_ms
        return now_ms
