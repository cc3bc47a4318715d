"""Decides from samples of an event loop's thread whether a handler blocks the loop.

Rule 1: time counts only while one step of a coroutine computes or sleeps. Waiting for a core or for
        the GIL is not the handler's fault, and nor is a turn of the loop with many short steps.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from idunno.models.hosted.execution import BLOCKED_LOOP, Hint

BEAT_S: Final = 0.01
"""The period of the timer that shows that the loop runs."""
FOLLOW_S: Final = 0.005
"""Between two samples of a step."""
STALL_S: Final = 0.005
"""What samples must prove of a step. They miss its beginning and its end."""
STALLS_MIN: Final = 5
"""Fewer may be lazy imports and loads."""
SHARE_MIN: Final = 0.02
"""Of the sampled time, without the longest stall."""
QUIET_SHARE: Final = 0.25
"""With less CPU time, other threads cannot have kept the GIL from the loop."""
HANDLERS_MAX: Final = 64


class Beat(NamedTuple):
    """The counters when the loop's timer last ran."""

    wall_s: float
    cpu_s: float
    requests_ended: int
    collections: int = 0


class Handler(NamedTuple):
    """The coroutines of the app's own code that are on the loop's stack."""

    name: str
    file: str
    line: int
    request: object
    """What identifies the request. A frame would keep its files and connections open."""


class Sample(NamedTuple):
    """The loop's thread while its timer is overdue."""

    handler: Handler
    beat: Beat
    wall_s: float
    cpu_s: float
    process_s: float
    is_asleep: bool
    requests_begun: int

    def continues(self, earlier: Sample) -> bool:
        """Whether both are of one step: at an `await` that waits, the timer would have run."""
        return self.beat is earlier.beat and self.handler.request == earlier.handler.request


@dataclass(slots=True)
class _Tally:
    lines: Counter[int] = field(default_factory=Counter)
    blocked_s: float = 0.0
    longest_s: float = 0.0


class Stalls:
    """The steps that have blocked the loop, by handler."""

    def __init__(self) -> None:
        self.sampled_s = 0.0
        """The caller adds the time between its samples."""
        self.unreported = 0
        """Counts the stalls of handlers that had too few for a hint."""
        self._tallies: dict[tuple[str, str], _Tally] = {}
        self._last: Sample | None = None
        self._step_s = 0.0

    def add(self, sample: Sample | None) -> Hint | None:
        """None: no handler holds the loop. Returns the hint that a finished step has led to."""
        last, self._last = self._last, sample
        if last and sample and sample.continues(last):
            self._step_s += _held_s(last, sample)
            return None
        step_s, self._step_s = self._step_s, _before_s(sample) if sample else 0.0
        return self._count(last.handler, step_s) if last and step_s >= STALL_S else None

    def _count(self, handler: Handler, step_s: float) -> Hint | None:
        key = handler.name, handler.file
        if key not in self._tallies and len(self._tallies) >= HANDLERS_MAX:
            return None
        tally = self._tallies.setdefault(key, _Tally())
        tally.lines[handler.line] += 1
        tally.blocked_s += step_s
        tally.longest_s = max(tally.longest_s, step_s)
        if tally.lines.total() < STALLS_MIN:
            self.unreported += 1
            return None
        if tally.blocked_s - tally.longest_s < SHARE_MIN * self.sampled_s:
            return None
        line, total_s = tally.lines.most_common(1)[0][0], max(self.sampled_s, tally.blocked_s)
        return Hint(BLOCKED_LOOP, *key, line, tally.lines.total(), tally.blocked_s, total_s)


def _before_s(first: Sample) -> float:
    """A step's share of the CPU time since the timer was due. A call that holds the GIL allows only
    one sample, at its end."""
    requests = max(1, first.requests_begun - first.beat.requests_ended)
    return max(0.0, first.cpu_s - first.beat.cpu_s - BEAT_S) / requests


def _held_s(last: Sample, sample: Sample) -> float:
    """For how long a step has held the loop between two samples."""
    wall_s, cpu_s = sample.wall_s - last.wall_s, sample.cpu_s - last.cpu_s
    if not (last.is_asleep and sample.is_asleep):
        return cpu_s
    has_not_woken = cpu_s == 0  # a thread that waits for the GIL wakes every few milliseconds
    is_punctual = wall_s < 2 * FOLLOW_S
    is_quiet = sample.process_s - last.process_s - cpu_s < QUIET_SHARE * wall_s
    return wall_s if has_not_woken or (is_punctual and is_quiet) else cpu_s
