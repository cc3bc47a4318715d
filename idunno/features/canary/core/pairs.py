# A gateway's sample of how a canary and the stable version did on the same requests.
#
# Rule 1: every request of the canary makes a pair, so that no kind of outcome goes missing. If it
#         is not replayed, the latest request of the stable version stands in for the replay.
# Rule 2: a replay cannot show a *mishap*: a timeout, a client that left, a crash or a full queue.
#         So the stable version is charged with those at the rate at which it has them.
from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

import msgspec

PAIRS_MAX: Final = 250
"""In a round. More requests of the same few seconds say little more."""

type Outcome = float | None
"""The seconds that a request took. None: it failed."""
type Pair = tuple[Outcome, Outcome]
"""Of the canary, and of the stable version."""


class Sample(msgspec.Struct, frozen=True):
    version: int = 0  # of the canary
    total: int = 0  # how many pairs these were drawn from
    pairs: list[Pair] = []
    unfit: int = 0  # requests that skipped the canary, because it has other inputs or endpoints


class Pairs:
    """`version`: that of the canary or shadow."""

    def __init__(self, version: int) -> None:
        self._version, self._total, self._kept = version, 0, list[Pair]()
        self.rng = random.Random(version)
        self._latest: tuple[Outcome, ...] = ()  # of the stable version, once there is one
        self._was_mishap = False
        self.unfit = 0

    def ended(self, version: int, outcome: Outcome, *, is_mishap: bool = False) -> None:
        """A request of the stable version has ended, or one of the canary that is not replayed."""
        if version != self._version:
            self._latest, self._was_mishap = (outcome,), is_mishap
        elif self._latest:
            self._add(outcome, *self._latest)

    def replayed(self, version: int, first: Outcome, second: Outcome) -> None:
        """`version` had the outcome `first`, and the other version `second`."""
        if version == self._version:
            self._add(first, None if self._was_mishap else second)
        else:
            self._add(second, first)

    def _add(self, canary: Outcome, stable: Outcome) -> None:
        self._total += 1
        if len(self._kept) < PAIRS_MAX:
            self._kept.append((canary, stable))
        elif (slot := int(self.rng.random() * self._total)) < PAIRS_MAX:
            self._kept[slot] = canary, stable

    def take(self) -> Sample:
        """The pairs since the last call."""
        sample = Sample(self._version, self._total, self._kept, self.unfit)
        self._total, self._kept, self.unfit = 0, [], 0
        return sample


def merged(samples: Sequence[Sample], rng: random.Random) -> Sample:
    """A uniform sample of the pairs of all gateways."""
    totals = [one.total for one in samples]
    drawn = rng.sample(range(len(samples)), min(PAIRS_MAX, sum(totals)), counts=totals) if any(totals) else []
    pairs = [pair for at, one in enumerate(samples) for pair in rng.sample(one.pairs, drawn.count(at))]
    return Sample(total=sum(totals), pairs=pairs, unfit=sum(one.unfit for one in samples))
