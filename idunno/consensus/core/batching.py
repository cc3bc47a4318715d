# Decides when proposals become an append.
#
# Rule 1: an append costs every node a sync, a message and a response, whatever is in it. A caller
#         that just got its response usually proposes again at once (a folder that is copied, a
#         job's results). So while COMPANY_MIN or more of these callers have not come back, a
#         proposal waits for theirs, and they share one append. PostgreSQL calls this commit_delay
#         and commit_siblings.
# Rule 2: the proposal waits for as long as others keep coming. If none came for QUIET_S, those that
#         are there are appended, and after WAIT_MAX_S in any case. A lone caller, or a few, never
#         wait.
from __future__ import annotations

from typing import Final

COMPANY_MIN: Final = 4
"""With fewer callers the appends that are saved are not worth a wait."""
QUIET_S: Final = 0.001
"""The shortest time that a loop's timer knows, and less than an append with its syncs takes."""
WAIT_MAX_S: Final = 0.01
"""By then the leader's CPU is done with a hundred callers. Their own work is most of what
their append costs."""
STALE_S: Final = 0.01
"""A caller whose response is older is not expected back. It had other things to do, or is further
away than a wait is worth."""


class Gathering:
    """Gathers the proposals of one append. Times are seconds of one monotonic clock."""

    def __init__(self) -> None:
        self._expected = 0  # callers that got a response and are not back yet
        self._answered_s = float("-inf")
        self._since_s = 0.0
        self._came = 0  # how many came since `on` last said how long to wait

    def answered(self, callers: int, now_s: float) -> None:
        """This many callers got a response, and may come back."""
        self._forget_stale(now_s)
        self._expected += callers
        self._answered_s = now_s

    def first(self, now_s: float) -> float:
        """The first proposal came. Returns for how many seconds to wait for others. 0: append it at
        the end of this turn."""
        self._forget_stale(now_s)
        if self._expected < COMPANY_MIN:
            return 0.0
        self._expected -= 1
        self._since_s, self._came = now_s, 0
        return QUIET_S

    def another(self) -> bool:
        """One more proposal came. Returns whether all that were expected are there."""
        self._came += 1
        self._expected -= 1
        return self._expected <= 0

    def on(self, now_s: float) -> float:
        """The wait is over. Returns for how many seconds to wait on. 0: append what is there."""
        if not self._came or now_s - self._since_s >= WAIT_MAX_S:
            return 0.0
        self._came = 0
        return QUIET_S

    def appended(self) -> None:
        """Callers that have not come back are not waited for any more."""
        self._expected = 0

    def _forget_stale(self, now_s: float) -> None:
        if now_s - self._answered_s > STALE_S:
            self._expected = 0
