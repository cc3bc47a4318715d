# Request statistics of a model, since the gateway started.
from __future__ import annotations

from bisect import bisect_left
from typing import Final

import msgspec

from idunno.gateway.inference.core.request import RoundTrip

BOUNDS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""The upper bounds of the latency histogram's buckets."""
APPLICATION: Final = "app:"
"""Before the name of an application among those of models, because one of each may share a name."""


class RequestStats(msgspec.Struct):
    answered: int = 0
    """Requests."""
    failures: dict[str, int] = {}
    """By the code of the error."""
    answered_s: float = 0.0
    """From the last byte received to the response."""
    failed_s: float = 0.0
    classes: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BOUNDS_S) + 1))
    """The latency histogram of successful requests."""
    waited_s: float = 0.0
    """Of `answered_s`, in the queue."""
    computed_s: float = 0.0
    """Of `answered_s`, in a process. Each request of a batch counts all its time."""
    rows: int = 0
    last: float = 0.0
    """When the last request succeeded, by the loop's clock."""

    @property
    def failed(self) -> int:
        return sum(self.failures.values())

    def add(self, rows: int, queued: float, now: float, trip: RoundTrip | None = None) -> None:
        seconds = now - queued
        if trip is not None and trip.sent >= queued:  # else it has joined an equal request
            self.waited_s += trip.sent - queued
            self.computed_s += trip.compute_s
        self.answered += 1
        self.answered_s += seconds
        self.classes[bisect_left(BOUNDS_S, seconds)] += 1
        self.rows += rows
        self.last = now

    def add_failure(self, seconds: float, code: str) -> None:
        self.failures[code] = self.failures.get(code, 0) + 1
        self.failed_s += seconds


class Counts(msgspec.Struct, frozen=True):
    """What a gateway reports to its node for a model."""

    model: str
    version: int
    """The one that serves. The statistics are those of all versions."""
    stats: RequestStats = msgspec.field(name="figures")
    batches: int
    waiting: int
