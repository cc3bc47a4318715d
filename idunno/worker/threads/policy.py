"""Chooses the threads of each process of one stateless app. It is pure: time is an input.

Rule 1: Processes scale better than threads. So an app's share of the cores is divided among as
        many processes as it has requests at once, and as fit into memory.
Rule 2: A change restarts the app. So it must at least halve or double the threads, and its reason
        must have lasted. More threads wait longer each time, so that no load causes a cycle.
Rule 3: If more processes have made the app slower, as they do to a server that batches its
        requests, it gets its threads back, and keeps them for MEMORY_S.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, NamedTuple

BUSY_CORES: Final = 0.3
"""A model that uses less CPU time is nobody's rival, and gains nothing from a restart."""
FEWER_AFTER_S: Final = 5.0
MORE_AFTER_S: Final = 30.0
"""As long as the scheduler keeps unused processes."""
MORE_AFTER_MAX_S: Final = 960.0
MEMORY_S: Final = 3600.0
"""How long earlier changes count."""
SLOWER: Final = 0.85
"""A smaller difference between two periods may be noise."""

ALONE: Final = "it may use all cores"
SHARED: Final = "it shares the cores with other busy models"
OVERLAPPING: Final = "its requests or tasks overlap"
WAS_SLOWER: Final = "more processes with fewer threads were slower"


class Period(NamedTuple):
    """A few seconds of an app's load."""

    seconds: float
    cores: float  # that it has used
    requests: float  # that computed, or waited to, at once; inf: a job has more tasks than processes
    rate: float  # responses a second; 0: a job runs too
    processes_max: int  # that fit into memory, and that its settings allow
    rivals: tuple[float, ...] = ()  # the cores that each other busy model has used


class Choice(NamedTuple):
    """The threads of each process."""

    threads: int
    why: str


@dataclass(slots=True)
class _Streak:
    """Consecutive periods that ask for a change in one direction."""

    choice: Choice  # the smallest of their changes
    seconds: float = 0.0
    responses: float = 0.0


class ThreadPolicy:
    """The choice for one app on a worker with so many cores."""

    def __init__(self, cores: int) -> None:
        self._cores = cores
        self.choice = Choice(cores, ALONE)
        self._streak: _Streak | None = None
        self._more_after_s, self._changed_s = MORE_AFTER_S, -math.inf
        self._threads_min = 1
        self._to_beat: tuple[int, Period] | None = None  # the threads and the load before the last change

    def observe(self, period: Period, load_s: float, now_s: float) -> None:
        """Update `choice`. `load_s`: how long the start of a process takes."""
        if now_s >= self._changed_s + MEMORY_S:
            self._more_after_s, self._threads_min, self._to_beat = MORE_AFTER_S, 1, None
        wanted, threads = self._undoing(period) or self._best(period), self.choice.threads
        is_fewer = 2 * wanted.threads <= threads + 1 and period.cores >= BUSY_CORES
        is_more = wanted.threads >= min(2 * threads, self._cores)
        if wanted.threads == threads or not (is_fewer or is_more):
            self._streak = None
            if wanted.threads == threads:
                self.choice = wanted
            return
        streak = self._extend_streak(wanted, period)
        if streak.seconds >= max(load_s, FEWER_AFTER_S if is_fewer else self._more_after_s):
            self._change(streak.choice, period._replace(rate=streak.responses / streak.seconds), now_s)

    def _best(self, period: Period) -> Choice:
        equal_share = self._cores / (1 + len(period.rivals))
        share = max(1, round(equal_share), round(self._cores - sum(period.rivals)))
        processes = max(1, round(min(period.requests, period.processes_max, share)))
        if processes == 1:
            return Choice(share, ALONE if share == self._cores else SHARED)
        if share // processes < self._threads_min:
            return Choice(min(share, self._threads_min), WAS_SLOWER)
        return Choice(share // processes, OVERLAPPING)

    def _undoing(self, period: Period) -> Choice | None:
        """The earlier threads, if as many requests as then are answered more slowly."""
        if self._to_beat is None:
            return None
        threads, before = self._to_beat
        if period.rate >= before.rate:
            self._to_beat = None
        is_comparable = not period.rivals and period.requests >= SLOWER * before.requests
        return Choice(threads, WAS_SLOWER) if is_comparable and 0 < period.rate < SLOWER * before.rate else None

    def _extend_streak(self, wanted: Choice, period: Period) -> _Streak:
        threads, streak = self.choice.threads, self._streak
        if streak is None or (streak.choice.threads < threads) != (wanted.threads < threads):
            streak = self._streak = _Streak(wanted)
        streak.choice = min(wanted, streak.choice, key=lambda one: abs(one.threads - threads))
        streak.seconds += period.seconds
        streak.responses += period.rate * period.seconds
        return streak

    def _change(self, choice: Choice, load: Period, now_s: float) -> None:
        if choice.threads < self.choice.threads:
            self._to_beat = None if load.rivals else (self.choice.threads, load)
        else:
            if self._undoing(load):
                self._threads_min = choice.threads
            self._more_after_s, self._to_beat = min(2 * self._more_after_s, MORE_AFTER_MAX_S), None
        self.choice, self._streak, self._changed_s = choice, None, now_s
