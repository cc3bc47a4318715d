# Request statistics of a model, since the gateway started.
from __future__ import annotations

from bisect import bisect_left
from typing import Final

import msgspec

from idunno.gateway.inference.core.request import RoundTrip
from idunno.gateway.inference.core.route_table import RouteStats

BOUNDS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""The upper bounds of the latency histogram's buckets."""


class RequestStats(msgspec.Struct):
    answered: int = 0
    """The number of successful requests."""
    failures: dict[str, int] = {}
    """The number of failed requests, by error code."""
    faults: int = 0
    """How many of those are not their callers' fault (health.py)."""
    answered_s: float = 0.0
    """The total latency of successful requests, from the last byte received to the response."""
    failed_s: float = 0.0
    classes: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BOUNDS_S) + 1))
    """The latency histogram of successful requests."""
    waited_s: float = 0.0
    """The part of `answered_s` spent in the queue."""
    computed_s: float = 0.0
    """The part of `answered_s` spent in a process. Each request counts its batch's full time."""
    rows: int = 0
    last: float = 0.0
    """When the last request succeeded, by the loop's clock."""
    # Of requests of the OpenAI API.
    prompt_tokens: int = 0
    completion_tokens: int = 0
    first_token_s: float = 0.0
    first_token_classes: list[int] = []
    """The histogram of the time to a stream's first event; empty until there is one."""

    @property
    def failed(self) -> int:
        return sum(self.failures.values())

    def add(self, rows: int, queued: float, now: float, trip: RoundTrip | None = None, count: int = 1) -> None:
        """`count` requests with these times had `rows` together."""
        seconds = now - queued
        if trip is not None and trip.sent >= queued:  # else it has joined an equal request
            self.waited_s += (trip.sent - queued) * count
            self.computed_s += trip.compute_s * count
        self.answered += count
        self.answered_s += seconds * count
        self.classes[bisect_left(BOUNDS_S, seconds)] += count
        self.rows += rows
        self.last = now

    def add_first_token(self, seconds: float) -> None:
        self.first_token_classes = self.first_token_classes or [0] * (len(BOUNDS_S) + 1)
        self.first_token_classes[bisect_left(BOUNDS_S, seconds)] += 1
        self.first_token_s += seconds

    def add_failure(self, seconds: float, code: str, *, is_fault: bool = False) -> None:
        self.faults += is_fault
        self.failures[code] = self.failures.get(code, 0) + 1
        self.failed_s += seconds


class Counts(msgspec.Struct, frozen=True):
    """What a gateway reports to its node for a model."""

    model: str
    version: int
    """The serving version. The statistics are those of all versions."""
    stats: RequestStats = msgspec.field(name="figures")
    batches: int
    waiting: int
    routes: list[RouteStats] = []
    """Of a web app, the busiest first."""
