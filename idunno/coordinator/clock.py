# The time in the cluster, with which a leader stamps commands.
#
# Rule 1: The time is what the median clock shows, or this node's clock if that is near it. A change
#         of the clocks counts only after it has held for a while. Until then time goes on by a
#         monotonic clock ("steady").
# Rule 2: The time never goes back and never stands still. If it is ahead, it goes a little slower
#         than the clocks.
# Rule 3: This file reads no clock itself.
from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low
from typing import Final

NEVER_SET_MS: Final = 1_672_531_200_000
"""The year 2023. A clock that shows an earlier time has not been set since its host started: many
clocks begin in 1970."""
NEAR_MS: Final = 1_000
"""Other nodes' clocks are known to within 0.2 s. A clock that is this near to them is as good as
they are."""
STEP_MS: Final = 10_000
"""A smaller difference is followed at once."""
HOLD_MS: Final = 60_000
"""How long the clocks must show another time before it is accepted."""
STARTUP_WAIT_MS: Final = 10_000
"""How long after its start this node waits for the clocks of others."""
CLOCKS_WANTED: Final = 3
"""The number of clocks that this node waits for, or more than half of the members' clocks if that
is fewer."""
SLEW_DIVISOR: Final = 20
"""If the time is ahead, it goes slower by one part in this many."""


class ClusterClock:
    """All times are in ms. `steady_ms` is always the time of the same steady clock."""

    def __init__(self) -> None:
        self._began_ms: int | None = None
        self._offset: int | None = None  # the time that the clocks show, minus the steady one
        self._accepted_offset: int | None = None  # the same difference, once it has held
        self._clocks_max = 0  # the largest number of clocks that have shown it
        # The difference that they show instead, and since when.
        self._candidate: tuple[int, int] | None = None
        self._base = (0, 0)  # a time that this clock gave, and the steady time at that moment
        self._machine_ms = 0

    def observe(self, clocks: Sequence[int], members: int, steady_ms: int) -> int:
        """Record the nodes' clock readings, this node's first.

        Returns how far this moves the cluster's time: usually 0.
        """
        self._began_ms = steady_ms if self._began_ms is None else self._began_ms
        valid = [clock for clock in clocks if clock >= NEVER_SET_MS]
        is_early = steady_ms - self._began_ms < STARTUP_WAIT_MS
        if not valid or (is_early and len(clocks) < min(CLOCKS_WANTED, members // 2 + 1)):
            return 0
        middle_ms, agreed = median_low(valid), self._accepted_offset
        offset = (clocks[0] if abs(clocks[0] - middle_ms) <= NEAR_MS else middle_ms) - steady_ms
        self._offset = offset
        change = offset - agreed if agreed is not None else 0
        if agreed is not None and abs(change) > STEP_MS and len(valid) <= self._clocks_max:
            if self._candidate is None or abs(offset - self._candidate[0]) > STEP_MS:
                self._candidate = offset, steady_ms
            if steady_ms - self._candidate[1] < HOLD_MS:
                return 0
        self._accepted_offset, self._candidate = offset, None
        if abs(change) <= STEP_MS:
            self._clocks_max = max(self._clocks_max, len(valid))
            return 0
        if len(valid) > self._clocks_max:
            # This node was alone with a wrong clock. The times that it gave count only if they were
            # applied.
            self._base = (0, 0)
        self._clocks_max = len(valid)
        return change

    def shows(self, steady_ms: int) -> int | None:
        """The time that the nodes' clocks show, accepted or not. None while that is unknown."""
        return self._offset + steady_ms if self._offset is not None else None

    def now_ms(self, machine_ms: int, steady_ms: int) -> int:
        """The cluster's time. The state machine time `machine_ms` is behind the cluster's time
        unless another node gave the newer stamp."""
        if machine_ms < self._machine_ms:  # an admin has set it back, so trust the clocks now
            self._base, self._accepted_offset, self._candidate = (machine_ms, steady_ms), self._offset, None
        self._machine_ms = machine_ms
        given_ms, then_ms = self._base
        passed_ms = steady_ms - then_ms
        slow_ms = given_ms + passed_ms - passed_ms // SLEW_DIVISOR
        believed_ms = self._accepted_offset + steady_ms if self._accepted_offset is not None else 0
        now_ms = max(slow_ms, machine_ms, believed_ms)
        if now_ms > slow_ms:
            self._base = now_ms, steady_ms
        return now_ms
