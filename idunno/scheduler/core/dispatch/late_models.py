# Prevents starvation: lets a model go first although it is ahead of its share.
#
# Rule 1: Shares are counted in rows, and a task of a model with cheap rows may be hours ahead
#         of a model with expensive ones. So no row counts as cheaper than a fiftieth of any
#         other: a model with work gets a task at least as often as if its own rows cost so much.
#         Other models are never starved, however far ahead they are.
# Rule 2: A model is checked once a second, and then goes first once.
# Rule 3: If a worker has to load it for that, it gets several tasks there. They count together, or
#         each such turn would take it further ahead.
from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.scheduler.core.dispatch.fairness import FairClock

COST_RATIO_MAX: Final = 50
TURN_MS: Final = 1_500
"""For this long after a model went first, its tasks belong to the same turn."""


class _LastLease(msgspec.Struct, frozen=True):
    """The task of a model that was handed out last, or those of its last turn."""

    version: int
    queries: int
    leased_ms: int
    was_starved: bool


class StarvedModels:
    def __init__(self, clock: FairClock[str], query_us: Callable[[str, int], int]) -> None:
        """`query_us`: returns what a row of a model's version costs; 0: not known."""
        self._clock, self._query_us = clock, query_us
        self._last: dict[str, _LastLease] = {}
        self._starved: dict[str, None] = {}

    def __contains__(self, model: str) -> bool:
        return model in self._starved

    def on_lease(self, model: str, version: int, queries: int, now_ms: int) -> None:
        last = self._last.get(model)
        if last is not None and last.was_starved and now_ms < last.leased_ms + TURN_MS and model not in self._starved:
            self._last[model] = _LastLease(version, last.queries + queries, last.leased_ms, was_starved=True)
        else:
            self._last[model] = _LastLease(version, queries, now_ms, was_starved=model in self._starved)
        self._starved.pop(model, None)

    def drop_model(self, model: str) -> None:
        self._last.pop(model, None)
        self._starved.pop(model, None)

    def tick(self, workers: Callable[[str], int], now_ms: int) -> None:
        """`workers`: returns how many serve a model."""
        order = self._clock.order()
        weights = sum(map(self._clock.weight, order))
        costs = {model: self._query_us(model, last.version) for model in order if (last := self._last.get(model))}
        costliest_us = max((costs.get(model) or math.inf for model in order), default=0)
        self._starved = {
            model: None
            for model in order
            if (last := self._last.get(model)) is not None
            and 0 < COST_RATIO_MAX * costs[model] < costliest_us
            and (now_ms - last.leased_ms) * 1000 * max(1, workers(model)) * self._clock.weight(model)
            >= COST_RATIO_MAX * costs[model] * last.queries * (weights - self._clock.weight(model))
        }

    def first(self, order: list[str]) -> list[str]:
        """`order`, but with the starved models before all others."""
        if not self._starved:
            return order
        return [*self._starved, *(model for model in order if model not in self._starved)]
