# Chooses the replica of a model that will respond soonest.
#
# Rule 1: only this gateway's own measurements count. Other gateways' load on a replica shows as a
#         longer transit time.
# Rule 2: measurements decay. Otherwise a replica that was slow once would never be used again.
# Rule 3: two replicas are drawn at random, so that not all gateways rush to the same one.
# Rule 4: a batch is *stuck* if it takes several times as long as the slowest recent one. Its
#         process does not count until it has responded.
from __future__ import annotations

import math
import random
from collections.abc import Sequence
from typing import Final

from idunno.gateway.inference.core.request import RoundTrip

EWMA_WEIGHT: Final = 0.3
"""The last batch's weight in the means: three slow batches change the choice, one seldom does."""
HALF_LIFE_S: Final = 1.0
"""The half-life of a measurement."""
GAIN_MIN_S: Final = 0.001
"""Another node must be quicker by this much, because forwarding costs CPU time on both."""
STUCK_MIN_S: Final = 1.0
"""The minimum time before a batch is stuck: a chunk of a job or a busy machine may delay it."""
STUCK_FACTOR: Final = 4
INITIAL_LATENCY_S: Final = 1.25
"""The latency assumed for a model before its first response."""
PEAK_HALF_LIFE_S: Final = 60.0
"""The half-life of a slow response, if quicker ones have followed."""


class PeakLatency:
    """The slowest recent response of one version of a model, from any process."""

    __slots__ = ("_measured_at", "seconds")

    def __init__(self) -> None:
        self.seconds, self._measured_at = INITIAL_LATENCY_S, -math.inf

    @property
    def measured_s(self) -> float:
        """0 before the first response."""
        return 0.0 if self._measured_at == -math.inf else self.seconds

    def record(self, seconds: float, now: float) -> None:
        self.seconds = max(seconds, self.seconds * 0.5 ** ((now - self._measured_at) / PEAK_HALF_LIFE_S))
        self._measured_at = now


class LatencyTracker:
    """How soon a replica responds: a process of this node, or all processes of another one."""

    __slots__ = (
        *("_batch_s", "_measured_at", "in_flight", "last_sent", "min_s"),
        *("processes", "reported_stuck", "row_s", "stuck", "transit_s"),
    )

    def __init__(self, processes: int = 1) -> None:
        self.processes = processes
        self.in_flight = 0  # batches
        self.stuck = 0  # batches in flight that are stuck
        self.reported_stuck = 0  # stuck processes, according to their own gateway
        self.row_s = self._batch_s = self.transit_s = 0.0
        self.min_s = 0.0  # the duration of a one-row request; `row_s` counts a file as one row
        self._measured_at = self.last_sent = 0.0

    @property
    def has_room(self) -> bool:
        """A replica takes one batch more than it has processes, so none waits for the network."""
        working = self.processes - max(self.stuck, self.reported_stuck)
        return working > 0 and self.in_flight - self.stuck <= working

    def stuck_after_s(self, peak: PeakLatency) -> float:
        return max(STUCK_MIN_S, STUCK_FACTOR * (peak.seconds + self.transit_s))

    def on_send(self, now: float) -> None:
        self.in_flight += 1
        self.last_sent = now

    def on_return(self, trip: RoundTrip, rows: int) -> None:
        """A batch has ended. `rows`: 0 if it got no response."""
        self.in_flight -= 1
        if rows:
            weight = EWMA_WEIGHT if trip.returned - self._measured_at < HALF_LIFE_S else 1.0
            self.row_s += weight * (trip.compute_s / rows - self.row_s)
            self._batch_s += weight * (trip.compute_s - self._batch_s)
            self.transit_s += weight * (max(0.0, trip.returned - trip.sent - trip.compute_s) - self.transit_s)
            self._measured_at = trip.returned

    def wait_s(self, now: float) -> float:
        """How long a row sent now would wait for its response."""
        seconds: float = (self.transit_s + self.row_s) * 0.5 ** (max(0.0, now - self._measured_at) / HALF_LIFE_S)
        if self.in_flight >= self.processes:
            # Add the running batch's remaining time or, if it is overdue, the time it is overdue.
            seconds += abs(self._batch_s - (now - self.last_sent))
        return seconds


def better_of_two[Tracker: LatencyTracker](
    replicas: Sequence[Tracker], now: float, rng: random.Random
) -> Tracker | None:
    """The quicker of two random replicas that have room."""
    free = [replica for replica in replicas if replica.has_room]
    drawn = rng.sample(free, 2) if len(free) > 1 else free
    return min(drawn, key=lambda replica: replica.wait_s(now), default=None)


def last_wait_s(processes: Sequence[LatencyTracker], rows: int, now: float) -> float:
    """How long the last of `rows` waiting rows would wait for its response from these processes."""
    soonest = min(processes, key=lambda process: process.wait_s(now))
    return soonest.wait_s(now) + (rows - 1) * soonest.row_s / len(processes)
