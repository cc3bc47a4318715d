"""Times a compiled form and its library on real calls, and keeps the faster (decision 96).

Rule 1: both paths must give the same bits, since any call may take either.
Rule 2: only a whole round changes the winner. A round that confirms it may end early.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

ROUND: Final = tuple(path == "L" for path in "CLLCLCCL")
"""Whether each run of timed calls goes to the library. It has no period that inputs could share."""
RUN_CALLS: Final = 8
"""Of few rows. A path's first calls find the CPU's caches cold."""
MARGIN: Final = 1.1
"""The library wins a close race, since the compiled form also pays for its comparisons."""
FIRST_CALLS: Final = 32
"""Before the first round. Python has specialised the code by then."""
FEW_ROWS: Final = 64
"""For batches from this size on, the check's rows predict what the first round will cost."""
FIRST_SHARE: Final = 0.01
TIME_SHARE: Final = 0.002
"""Of the winner's time: what the first round of a large batch, and all later rounds, may lose."""
PAUSE_CALLS_MIN: Final = 1_024
PAUSE_CALLS_MAX: Final = 32_768
"""Between rounds that lose next to nothing. The pause doubles while the winner stays."""
CLEAR_CALLS: Final = 3
CLEAR_RATIO: Final = 3.0
"""Noise does not make a path this much slower in so many calls, or in one of LONG_S."""
LONG_S: Final = 0.005
_SHORTEST_S: Final = 1e-9
"""A coarse clock may show no time at all."""


class Timing(NamedTuple):
    """The times of a call for each of its rows, or a reading of both clocks."""

    cpu_s: float
    wall_s: float


def now() -> Timing:
    return Timing(time.thread_time(), time.perf_counter())


def size_class(rows: int) -> int:
    """Batches of 1, 2 to 3, 4 to 7 rows and so on have a race each."""
    return rows.bit_length()


class Stopwatch:
    """Measures this thread's CPU time in laps."""

    def __init__(self) -> None:
        self._last_s = now().cpu_s

    def lap_s(self) -> float:
        began_s, self._last_s = self._last_s, now().cpu_s
        return max(self._last_s - began_s, _SHORTEST_S)


class Race:
    """The choice for batches of about this many rows. `speedup`: of the compiled form in its check.
    Threads may share it."""

    def __init__(self, rows: int, speedup: float) -> None:
        self.library_wins = False
        self.saving_s: float | None = None
        """What the compiled form saved for a call in the last round."""
        self._calls_left = FIRST_CALLS if rows < FEW_ROWS else max(FIRST_CALLS / 8, (speedup - 1) / FIRST_SHARE)
        self._run_calls = RUN_CALLS if rows < FEW_ROWS else 1
        self._pause_calls = PAUSE_CALLS_MIN
        self._compiled: list[Timing] = []
        self._library: list[Timing] = []
        self._timing = threading.Lock()

    def is_due(self) -> bool:
        """Count a call. Returns whether it must be a `trial`; otherwise it goes to the winner."""
        self._calls_left -= 1
        return self._calls_left < 0

    @contextmanager
    def trial(self, rows: int) -> Iterator[bool]:
        """Yields whether the library must run the call, and times it, unless it raises or another
        thread is being timed."""
        if not self._timing.acquire(blocking=False):
            yield self.library_wins
            return
        try:
            by_library = ROUND[self._runs_done()]
            began = now()
            yield by_library
            ended = now()
            timing = Timing((ended.cpu_s - began.cpu_s) / rows, (ended.wall_s - began.wall_s) / rows)
            (self._library if by_library else self._compiled).append(timing)
            self._judge(rows)
        finally:
            self._timing.release()

    def _runs_done(self) -> int:
        return (len(self._compiled) + len(self._library)) // self._run_calls

    def _judge(self, rows: int) -> None:
        if self._runs_done() == len(ROUND):
            library_wins = _is_library_faster(self._library, self._compiled)
            if library_wins != self.library_wins:
                self.library_wins, self._pause_calls = library_wins, PAUSE_CALLS_MIN
            self._end_round(rows)
        elif 0 < len(self._library) <= CLEAR_CALLS and _is_clear(*self._winner_and_loser(), rows):
            self._end_round(rows)

    def _winner_and_loser(self) -> tuple[list[Timing], list[Timing]]:
        return (self._library, self._compiled) if self.library_wins else (self._compiled, self._library)

    def _end_round(self, rows: int) -> None:
        winner, loser = self._winner_and_loser()
        lost_calls = len(loser) * (_usual_cpu_s(loser) / _usual_cpu_s(winner) - 1)
        self._calls_left = max(self._pause_calls, lost_calls / TIME_SHARE)
        self._pause_calls = min(2 * self._pause_calls, PAUSE_CALLS_MAX)
        self.saving_s = rows * (_usual_cpu_s(self._library) - _usual_cpu_s(self._compiled))
        self._compiled, self._library = [], []


def _usual_cpu_s(timings: list[Timing]) -> float:
    """The mean without the slowest quarter, which has garbage collections and comparisons. A median
    would ignore what the form gains on some rows if it declines the others."""
    kept = sorted(one.cpu_s for one in timings)[: max(1, len(timings) * 3 // 4)]
    return max(sum(kept) / len(kept), _SHORTEST_S)


def _is_library_faster(library: list[Timing], compiled: list[Timing]) -> bool:
    """Only the wall clock sees the work of the library's own threads."""
    median_wall_s = sorted(one.wall_s for one in compiled)[len(compiled) // 2]
    takes_less_cpu = _usual_cpu_s(library) < MARGIN * _usual_cpu_s(compiled)
    return takes_less_cpu and any(one.wall_s < MARGIN * median_wall_s for one in library)


def _is_clear(winner: list[Timing], loser: list[Timing], rows: int) -> bool:
    best_s = min(one.cpu_s for one in loser)
    is_reliable = len(loser) >= CLEAR_CALLS or best_s * rows >= LONG_S
    return is_reliable and best_s > CLEAR_RATIO * _usual_cpu_s(winner)
