# Measures each model's compute and queue time on this node, for the scheduler's placement.
from __future__ import annotations

from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from idunno.ipc.inference import CallLoad
from idunno.scheduler.core.common.messages import Demand

DURATION_BITS: Final = 6
"""Significant bits of a duration. That is accurate to 3 %, and leaves few distinct values."""

type Key = tuple[str, int]  # model, version


class _Counts:
    __slots__ = ("calls", "calls_s", "computed", "forwarded", "since", "waited_s", "waiting")

    def __init__(self) -> None:
        self.computed: defaultdict[int, int] = defaultdict(int)  # rows, by the microseconds that each took
        self.calls: defaultdict[int, int] = defaultdict(int)  # the same for calls
        self.forwarded = self.waiting = 0
        self.waited_s = self.calls_s = self.since = 0.0


class Meter:
    """Call `take` once a second, until it returns nothing. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._counts: defaultdict[Key, _Counts] = defaultdict(_Counts)

    def add_computed(self, key: Key, rows: int, took_s: float) -> None:
        """A process of this node has run a batch of this many rows."""
        if rows > 0 and 0 <= took_s < 1e6:  # the process reports both, and is not trusted
            self._counts[key].computed[_rounded_us(took_s / rows)] += rows

    def add_calls(self, key: Key, load: CallLoad) -> None:
        counts = self._counts[key]
        for seconds in load.ended:
            counts.calls[_rounded_us(seconds)] += 1
        counts.calls_s += load.busy_s
        counts.waited_s += load.waited_s

    def add_forwarded(self, key: Key, rows: int) -> None:
        self._counts[key].forwarded += rows

    def set_waiting(self, key: Key, rows: int, now: float) -> None:
        """This many rows are in the queue from now on."""
        counts = self._counts[key]
        counts.waited_s += counts.waiting * (now - counts.since)
        counts.waiting, counts.since = rows, now

    def stop_waiting(self, key: Key, now: float) -> None:
        """What is in the queue from now on is no demand."""
        if key in self._counts:
            self.set_waiting(key, 0, now)

    def take(self, now: float) -> list[Demand]:
        """What was counted since the last call."""
        demands = []
        before, self._counts = self._counts, defaultdict(_Counts)
        for key, counts in before.items():
            waited_us = round((counts.waited_s + counts.waiting * (now - counts.since)) * 1e6)
            demand = Demand(*key, list(counts.computed.items()), waited_us, counts.waiting, counts.forwarded)
            demands.append(replace(demand, calls=list(counts.calls.items()), calls_us=round(counts.calls_s * 1e6)))
            if counts.waiting:
                self.set_waiting(key, counts.waiting, now)
        return demands


def _rounded_us(seconds: float) -> int:
    microseconds = round(seconds * 1e6)
    dropped = max(0, microseconds.bit_length() - DURATION_BITS)
    return microseconds >> dropped << dropped
