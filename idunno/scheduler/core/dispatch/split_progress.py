"""Counts the rows of splits while they run, and finds each model's lead (decision 100).

Rule 1: a model competes from its first scored row on. What others have scored before is no lead.
Rule 2: a lead is at most the rows of MEMORY_MS. Repaying more would make a second window unfair.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from idunno.scheduler.core.common.messages import Share
from idunno.scheduler.core.common.rates import RateWindow
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE, FairClock
from idunno.scheduler.core.dispatch.leases import Lease, Worker
from idunno.scheduler.core.dispatch.queues import JobHead

MEMORY_MS: Final = 3_000
"""A tenth of the 30 s over which rates are equal."""
REPORT_S: Final = 0.5
"""How often a worker reports its splits while models compete."""
REPORTS_PER_S_MAX: Final = 50
"""Of all workers together."""


class SplitProgress:
    """The scored rows of the models with dataset jobs. `weight`: returns that of a model."""

    def __init__(self, weight: Callable[[str], int]) -> None:
        self.on_rows: Callable[[str, int], None] = lambda model, rows: None  # of unfinished splits
        self._weight = weight
        self._clock: FairClock[str] = FairClock()
        self._rates = RateWindow()
        self._datasets: dict[str, set[str]] = {}  # the open jobs, by model
        self._others: dict[str, set[str]] = {}
        self._joined_ms = 0  # when the newest model began to compete

    @property
    def is_contested(self) -> bool:
        return len(self._datasets) > 1

    def has_only_datasets(self, model: str) -> bool:
        return model not in self._others

    def open(self, head: JobHead) -> None:
        jobs = self._datasets if head.is_dataset else self._others
        jobs.setdefault(head.model, set()).add(head.job)

    def close(self, head: JobHead) -> None:
        jobs = self._datasets if head.is_dataset else self._others
        jobs[head.model].discard(head.job)
        if not jobs[head.model]:
            del jobs[head.model]
        if head.model not in self._datasets:
            self._clock.deactivate(head.model)

    def on_report(self, lease: Lease, rows: int, now_ms: int) -> None:
        """The split has scored so many rows by now."""
        if rows > lease.rows:
            self.on_rows(lease.head.model, rows - lease.rows)
        self.count(lease, rows, now_ms)

    def count(self, lease: Lease, rows: int, now_ms: int) -> None:
        """Charge the rows that the split has gained."""
        model, gained = lease.head.model, rows - lease.rows
        if gained > 0:
            if not self._clock.is_active(model):
                self._joined_ms = now_ms
            self._clock.activate(model, self._weight(model))
            self._rates.add(model, gained, now_ms)
            if max(lease.since_ms, lease.counted_ms) >= self._joined_ms:
                self._clock.charge(model, gained)
            lease.rows = rows
        lease.counted_ms = now_ms

    def tick(self, now_ms: int) -> None:
        rates = [rate * WEIGHT_ONE / self._weight(model) for model, rate in self._rates.rates(now_ms).items()]
        self._clock.credit = min(rates, default=0.0) * MEMORY_MS / 1000

    def shares(self, worker: Worker, workers: Callable[[str], int]) -> dict[str, Share]:
        """For the models of the worker's splits. `workers`: returns how many serve a model."""
        if not self.is_contested:
            return {}
        models = sorted({lease.head.model for lease in worker.leases.values() if lease.head.is_dataset})
        count = max([1, *map(workers, models)])
        return {model: Share(self._lead(model, worker) / count, self._weight(model) / WEIGHT_ONE) for model in models}

    def is_far_ahead(self, model: str, worker: Worker) -> bool:
        """Whether turns alone do not hold the model back."""
        return self._lead(model, worker) > self._clock.credit / 2

    def report_s(self, workers: int) -> float:
        """How long the poll of a busy worker may stay open."""
        return max(REPORT_S, workers / REPORTS_PER_S_MAX) if self.is_contested else math.inf

    def _lead(self, model: str, worker: Worker) -> float:
        """Over the last of the models that the worker serves, in rows per weight."""
        if not self._clock.is_active(model):
            return 0.0
        last = next((other for other in self._clock if other in worker.ready), model)
        return self._clock.time(model) - self._clock.time(last)
