"""When a process's files are checked, and when its requests may wait for that. It has no I/O."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, NamedTuple

PAUSE_FACTOR: Final = 200
"""A check is repeated after this multiple of its time, within the bounds below."""
PAUSE_MIN_S: Final = 1.0
BUSY_PAUSE_MAX_S: Final = 5.0
LONG_PAUSE_S: Final = 60.0


class Work(NamedTuple):
    """Readings that change when a process works."""

    request_s: float  # when it last had a request
    changed_ns: int  # when its container's supervisor last saw a change
    cpu_s: float  # too coarse to show a short request


_UNKNOWN: Final = Work(-1.0, 0, 0.0)


@dataclass(slots=True)
class Pace:
    """That of one process."""

    _checked_s: float = -math.inf
    _costs_s: tuple[float, float] = (0.0, 0.0)  # of the last two checks, since a busy machine may delay one
    _work: Work = _UNKNOWN  # before the last check
    _is_idle: bool = False
    _is_settled: bool = False  # by that check
    _hold_after_s: float = -math.inf

    def is_due(self, now_s: float, work: Work, *, has_data: bool) -> bool:
        """Data that is known is checked only to keep its description fresh."""
        pause_s = max(PAUSE_MIN_S, PAUSE_FACTOR * min(self._costs_s))
        if has_data or (self._is_settled and work == self._work):
            pause_s = max(pause_s, LONG_PAUSE_S)
        elif self._is_settled and self._has_no_request(work):
            pause_s = min(pause_s, LONG_PAUSE_S)
        else:
            pause_s = min(pause_s, BUSY_PAUSE_MAX_S)
        return now_s >= self._checked_s + pause_s

    def on_checked(self, began_s: float, now_s: float, work: Work) -> None:
        self._is_idle, self._is_settled = self._has_no_request(work), True
        self._checked_s, self._costs_s, self._work = now_s, (self._costs_s[1], now_s - began_s), work

    def may_hold(self, now_s: float) -> bool:
        """Without a request between the last two checks, a hold keeps nobody waiting."""
        return self._is_idle or now_s >= self._hold_after_s

    def on_held_in_vain(self, now_s: float) -> None:
        self._hold_after_s = now_s + LONG_PAUSE_S

    def on_unsettled(self) -> None:
        self._is_settled = False

    def _has_no_request(self, work: Work) -> bool:
        return work._replace(cpu_s=self._work.cpu_s) == self._work
