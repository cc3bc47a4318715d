# Which replica of a model answers soonest.
#
# Rule 1: only what this gateway has measured counts. The work of others at a replica shows as a
#         longer way.
# Rule 2: measurements fade. Otherwise a replica that was slow once would never be asked again.
# Rule 3: of many replicas two are drawn, so that all gateways do not rush to the same one.
# Rule 4: a question is *stuck* if it takes several times as long as the slowest recent one. Its
#         process does not count until it has answered.
from __future__ import annotations

import math
import random
from collections.abc import Sequence
from typing import Final, TypeVar

from idunno.gateway.inference.core.request import Trip

NEW_SHARE: Final = 0.3
"""Of the last batch in a mean: three slow ones change the choice, a single one seldom does."""
HALF_S: Final = 1.0
"""After so long a measurement counts half."""
GAIN_S: Final = 0.001
"""Another node must be sooner by this much, because the way there costs processor time on both."""
STUCK_S: Final = 1.0
"""No question is stuck sooner: a chunk of a job or a busy machine may hold it up."""
STUCK_TIMES: Final = 4
UNKNOWN_S: Final = 1.25
"""What a model is thought to take before its first answer."""
SLOWEST_HALF_S: Final = 60.0
"""After so long a slow answer counts half, if quicker ones have followed."""


class Slowest:
    """Of the recent answers of one version of a model, whichever process gave them."""

    __slots__ = ("_measured", "seconds")

    def __init__(self) -> None:
        self.seconds, self._measured = UNKNOWN_S, -math.inf

    def took(self, seconds: float, now: float) -> None:
        self.seconds = max(seconds, self.seconds * 0.5 ** ((now - self._measured) / SLOWEST_HALF_S))
        self._measured = now


class Pace:
    """How soon a replica answers: a process of this node, or all processes of another one."""

    __slots__ = (
        *("_batch_s", "_left", "_measured", "_way_s", "asked", "least_s"),
        *("processes", "row_s", "said_stuck", "stuck"),
    )

    def __init__(self, processes: int = 1) -> None:
        self.processes = processes
        self.asked = 0  # questions that it owes
        self.stuck = 0  # of these
        self.said_stuck = 0  # of its processes, by the word of their own gateway
        self.row_s = self._batch_s = self._way_s = 0.0
        self.least_s = 0.0  # what the smallest request takes: `row_s` counts a whole file as one row
        self._measured = self._left = 0.0

    @property
    def has_room(self) -> bool:
        """One question more than it has processes, so that none of them waits for the network."""
        working = self.processes - max(self.stuck, self.said_stuck)
        return working > 0 and self.asked - self.stuck <= working

    def patience_s(self, slowest: Slowest) -> float:
        """A question that takes longer is stuck."""
        return max(STUCK_S, STUCK_TIMES * (slowest.seconds + self._way_s))

    def left(self, now: float) -> None:
        """A question has left for it."""
        self.asked += 1
        self._left = now

    def came(self, trip: Trip, rows: int) -> None:
        """The question of this trip is over. `rows`: 0 if it was not answered."""
        self.asked -= 1
        if rows:
            new = NEW_SHARE if trip.back - self._measured < HALF_S else 1.0
            self.row_s += new * (trip.compute_s / rows - self.row_s)
            self._batch_s += new * (trip.compute_s - self._batch_s)
            self._way_s += new * (max(0.0, trip.back - trip.left - trip.compute_s) - self._way_s)
            self._measured = trip.back

    def answer_s(self, now: float) -> float:
        """How long a row that left now would wait for its answer."""
        seconds: float = (self._way_s + self.row_s) * 0.5 ** (max(0.0, now - self._measured) / HALF_S)
        if self.asked >= self.processes:
            # The rest of the batch that is there. One that is overdue may take as long again.
            seconds += abs(self._batch_s - (now - self._left))
        return seconds


Replica = TypeVar("Replica", bound=Pace)


def better_of_two(replicas: Sequence[Replica], now: float, rng: random.Random) -> Replica | None:
    """Of those with room."""
    free = [replica for replica in replicas if replica.has_room]
    drawn = rng.sample(free, 2) if len(free) > 1 else free
    return min(drawn, key=lambda replica: replica.answer_s(now), default=None)


def last_answer_s(processes: Sequence[Pace], rows: int, now: float) -> float:
    """How long the last of so many waiting rows waits for its answer from these processes."""
    soonest = min(processes, key=lambda process: process.answer_s(now))
    return soonest.answer_s(now) + (rows - 1) * soonest.row_s / len(processes)
