# When a container's memory and files are measured, which costs much more than reading counters.
#
# Rule 1: a container that computes, or whose counters show growth, is measured at the full pace.
# Rule 2: the timers of an idle server are no work. What they change is measured now and then.
# Rule 3: counters are compared with those at the last measurement, so slow growth adds up.
# Rule 4: the first measurement of files after a rest has only the shortest pause. It comes at the
#         first sign of growth, which is mostly too early to find an excess.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

INTERVAL_S: Final = 0.2
RESTING_INTERVAL_S: Final = 0.3
WAKING_INTERVAL_S: Final = 2 * INTERVAL_S - RESTING_INTERVAL_S
"""Between two readings of the counters: at work, at rest, and once after a rest. Growth counts
when two samples show it, and so is reported as soon from rest as at work."""
BUSY_TICKS: Final = 3
BUSY_READINGS: Final = 5
"""A container computes if it has used so many hundredths of a second over so many readings."""
MEMORY_STEP_BYTES: Final = 1024**2
STORAGE_STEP_BYTES: Final = 16 * 1024**2
"""A change of this size ends the rest."""
REST_S: Final = 30.0
"""Smaller changes are measured after this long."""
SETTLING_S: Final = 6.0
"""Memory is measured for this long after the last work: a fork or exit distorts one sample."""
WRITES_INTERVAL_S: Final = 1.7
FILES_INTERVAL_S: Final = 0.5
FILES_PAUSE_MAX_S: Final = 3.0
PAUSE_FACTOR: Final = 500
REST_FACTOR: Final = 5_000
"""A slow measurement is repeated after this multiple of its CPU time: at work, and at rest."""
REST_MAX_S: Final = 120.0
"""For what no counter shows, such as hard links, or growth that other programs' deletions hide."""
ENTRY_BYTES: Final = 4 * 1024
"""Charged for each file besides its content, so that the disk limit also bounds their number."""


class Counters(NamedTuple):
    """The sums over a container's processes that are cheap to read."""

    processes: tuple[str, ...] = ()
    ticks: int = 0  # with those of the children that have ended
    threads: int = 0
    resident_bytes: int = 0
    faulted_bytes: int = 0  # a worker that writes to pages of its parent grows only by these


class Storage(NamedTuple):
    """The bytes in use on the whole machine. Files can grow almost without CPU time."""

    disk: int = 0  # with ENTRY_BYTES for each inode
    memory_files: int = 0


class Work:
    """The CPU time of a container."""

    def __init__(self) -> None:
        self.ticks = self._last_ticks = 0
        self._recent = deque[int](maxlen=BUSY_READINGS)

    def add(self, ticks: int) -> None:
        """`ticks`: as in Counters."""
        used = max(0, ticks - self._last_ticks)  # a process may take its time along
        self._last_ticks = ticks
        self.ticks += used
        self._recent.append(used)

    @property
    def is_busy(self) -> bool:
        return sum(self._recent) >= BUSY_TICKS


class MemoryPace:
    """The times at which memory is measured."""

    def __init__(self) -> None:
        self._then = Counters()
        self._settled_s = self._rested_s = 0.0
        self.interval_s = INTERVAL_S  # until the next reading

    def begin_if_due(self, counters: Counters, work: Work, now_s: float) -> bool:
        """Returns whether to measure now."""
        if work.is_busy or self._has_moved(counters):
            self._settled_s = now_s + SETTLING_S
        is_awake = now_s < self._settled_s
        self.interval_s = self._next_interval_s(is_awake=is_awake)
        is_due = is_awake or (now_s >= self._rested_s and counters != self._then)
        if is_due:
            self._then, self._rested_s = counters, now_s + REST_S
        return is_due

    def _next_interval_s(self, *, is_awake: bool) -> float:
        if not is_awake:
            return RESTING_INTERVAL_S
        return WAKING_INTERVAL_S if self.interval_s == RESTING_INTERVAL_S else INTERVAL_S

    def _has_moved(self, counters: Counters) -> bool:
        resized = abs(counters.resident_bytes - self._then.resident_bytes)
        faulted = counters.faulted_bytes - self._then.faulted_bytes
        return counters.processes != self._then.processes or max(resized, faulted) >= MEMORY_STEP_BYTES


class FilesPace:
    """The times at which files are measured. `written_bytes` returns what the container has written
    to any descriptor. Another thread may call `end`."""

    def __init__(self, storage: Callable[[], Storage], written_bytes: Callable[[], int]) -> None:
        self._storage, self._written_bytes = storage, written_bytes
        self._storage_then, self._written_then, self._ticks_then = Storage(), 0, 0
        self._is_measuring, self._is_stale, self._was_resting = False, True, False
        self._ended_s = self._cost_s = self._writes_due_s = 0.0

    def begin_if_due(self, work: Work, now_s: float) -> bool:
        """Returns whether to measure now. If so, call `end` afterwards."""
        self._is_stale = self._is_stale or work.is_busy
        if self._is_measuring:
            return False
        waited_s = now_s - self._ended_s + INTERVAL_S / 2  # a pause ends at the nearest reading
        if waited_s < (FILES_INTERVAL_S if self._was_resting else self._pause_s(work)):
            return False
        if not (self._is_stale or self._has_rested(now_s) or self._has_storage_moved() or self._has_written(now_s)):
            return False
        self._was_resting = waited_s >= 2 * self._pause_s(work)
        self._storage_then, self._written_then, self._ticks_then = self._storage(), self._written_bytes(), work.ticks
        self._is_measuring, self._is_stale = True, False
        return True

    def end(self, cost_s: float, now_s: float) -> None:
        """`cost_s`: the CPU time of the measurement."""
        self._cost_s, self._ended_s, self._writes_due_s = cost_s, now_s, now_s + WRITES_INTERVAL_S
        self._is_measuring = False

    def _pause_s(self, work: Work) -> float:
        """It has a maximum only if the container has run."""
        pause_s = max(FILES_INTERVAL_S, self._cost_s * PAUSE_FACTOR)
        return pause_s if work.ticks == self._ticks_then else min(FILES_PAUSE_MAX_S, pause_s)

    def _has_rested(self, now_s: float) -> bool:
        return now_s >= self._ended_s + min(max(REST_S, self._cost_s * REST_FACTOR), REST_MAX_S)

    def _has_storage_moved(self) -> bool:
        now, then = self._storage(), self._storage_then
        return max(abs(now.disk - then.disk), abs(now.memory_files - then.memory_files)) >= STORAGE_STEP_BYTES

    def _has_written(self, now_s: float) -> bool:
        if now_s < self._writes_due_s:
            return False
        self._writes_due_s = now_s + WRITES_INTERVAL_S
        return self._written_bytes() != self._written_then
