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
from typing import Final, TypeVar

from idunno.gateway.inference.core.request import RoundTrip

NEW_SHARE: Final = 0.3
"""The last batch's weight in a mean: three slow ones change the choice, a single one seldom
does."""
HALF_S: Final = 1.0
"""The half-life of a measurement."""
GAIN_S: Final = 0.001
"""Another node must be sooner by this much, because forwarding costs CPU time on both."""
STUCK_S: Final = 1.0
"""No batch is stuck sooner: a chunk of a job or a busy machine may hold it up."""
STUCK_TIMES: Final = 4
UNKNOWN_S: Final = 1.25
"""The latency assumed for a model before its first response."""
SLOWEST_HALF_S: Final = 60.0
"""The half-life of a slow response, if quicker ones have followed."""


class Slowest:
    """The slowest recent response of one version of a model, from any process."""

    __slots__ = ("_measured", "seconds")

    def __init__(self) -> None:
        self.seconds, self._measured = UNKNOWN_S, -math.inf

    def took(self, seconds: float, now: float) -> None:
        self.seconds = max(seconds, self.seconds * 0.5 ** ((now - self._measured) / SLOWEST_HALF_S))
        self._measured = now


class LatencyTracker:
    """How soon a replica responds: a process of this node, or all processes of another one."""

    __slots__ = (
        *("_batch_s", "_last_sent", "_measured", "_transit_s", "in_flight", "least_s"),
        *("processes", "reported_stuck", "row_s", "stuck"),
    )

    def __init__(self, processes: int = 1) -> None:
        self.processes = processes
        self.in_flight = 0  # batches
        self.stuck = 0  # of these
        self.reported_stuck = 0  # of its processes, according to their own gateway
        self.row_s = self._batch_s = self._transit_s = 0.0
        self.least_s = 0.0  # what the smallest request takes: `row_s` counts a whole file as one row
        self._measured = self._last_sent = 0.0

    @property
    def has_room(self) -> bool:
        """One batch more than it has processes, so that none of them waits for the network."""
        working = self.processes - max(self.stuck, self.reported_stuck)
        return working > 0 and self.in_flight - self.stuck <= working

    def patience_s(self, slowest: Slowest) -> float:
        """A batch that takes longer is stuck."""
        return max(STUCK_S, STUCK_TIMES * (slowest.seconds + self._transit_s))

    def on_send(self, now: float) -> None:
        """A batch was sent to it."""
        self.in_flight += 1
        self._last_sent = now

    def on_return(self, trip: RoundTrip, rows: int) -> None:
        """A batch has ended. `rows`: 0 if it got no response."""
        self.in_flight -= 1
        if rows:
            new = NEW_SHARE if trip.returned - self._measured < HALF_S else 1.0
            self.row_s += new * (trip.compute_s / rows - self.row_s)
            self._batch_s += new * (trip.compute_s - self._batch_s)
            self._transit_s += new * (max(0.0, trip.returned - trip.sent - trip.compute_s) - self._transit_s)
            self._measured = trip.returned

    def wait_s(self, now: float) -> float:
        """How long a row sent now would wait for its response."""
        seconds: float = (self._transit_s + self.row_s) * 0.5 ** (max(0.0, now - self._measured) / HALF_S)
        if self.in_flight >= self.processes:
            # The rest of the batch that is there. One that is overdue may take as long again.
            seconds += abs(self._batch_s - (now - self._last_sent))
        return seconds


Replica = TypeVar("Replica", bound=LatencyTracker)


def better_of_two(replicas: Sequence[Replica], now: float, rng: random.Random) -> Replica | None:
    """Of those with room."""
    free = [replica for replica in replicas if replica.has_room]
    drawn = rng.sample(free, 2) if len(free) > 1 else free
    return min(drawn, key=lambda replica: replica.wait_s(now), default=None)


def last_wait_s(processes: Sequence[LatencyTracker], rows: int, now: float) -> float:
    """How long the last of `rows` waiting rows would wait for its response from these processes."""
    soonest = min(processes, key=lambda process: process.wait_s(now))
    return soonest.wait_s(now) + (rows - 1) * soonest.row_s / len(processes)
