# Queries per second of each model over the last 10 s, and how far
# apart the models are.
#
# Rule 1: The rates count what the state machine completed, in machine time. So every node can
#         report them, and all agree.
# Rule 2: Between two entries, machine time is the newest stamp plus the time that has passed on
#         this node's own clock.
# Rule 3: The spread includes only models that had work waiting during the whole window. A model
#         without work is slow only because it gets no requests.
from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

WINDOW_MS: Final = 10_000
BUCKET_MS: Final = 100
"""Completions within a tenth of a second are kept as one sum: at most 101 pairs for each model, and
1 % of the window."""
WEIGHT_ONE: Final = 1_000


class RateWindow:
    """Feed it with `completed` and `waiting`; ask with the node's own steady clock in ms."""

    def __init__(self) -> None:
        self._sums: dict[str, deque[list[int]]] = {}  # model -> [bucket, rows], rising
        # Since when, in machine time, the model has had work without a pause.
        self._waiting_since: dict[str, int] = {}
        self._offset_ms = 0  # machine time minus this node's clock, when last seen
        self._last_ms = 0  # machine time at that moment

    def observe(self, at_ms: int, clock_ms: int) -> None:
        """Machine time was `at_ms` when this node's clock showed `clock_ms`."""
        if at_ms < self._last_ms:  # an admin has set it back
            self._sums.clear()
            self._waiting_since = dict.fromkeys(self._waiting_since, at_ms)
        self._last_ms, self._offset_ms = at_ms, at_ms - clock_ms

    def machine_ms(self, clock_ms: int) -> int:
        return clock_ms + self._offset_ms

    def completed(self, model: str, queries: int, at_ms: int, clock_ms: int) -> None:
        self.observe(at_ms, clock_ms)
        sums = self._sums.setdefault(model, deque())
        bucket = at_ms // BUCKET_MS
        if sums and sums[-1][0] >= bucket:
            sums[-1][1] += queries
        else:
            sums.append([bucket, queries])
            self._drop_old(sums, at_ms)

    def waiting(self, model: str, has_work: bool, at_ms: int) -> None:
        """Whether `model` has pending rows, from machine time `at_ms` on."""
        if has_work:
            self._waiting_since.setdefault(model, at_ms)
        else:
            self._waiting_since.pop(model, None)

    def rates(self, clock_ms: int) -> dict[str, float]:
        """Queries/s of every model that completed any rows in the window."""
        now_ms = self.machine_ms(clock_ms)
        found: dict[str, float] = {}
        for model in sorted(self._sums):
            sums = self._sums[model]
            self._drop_old(sums, now_ms)
            if sums:
                found[model] = sum(queries for _, queries in sums) * 1000 / WINDOW_MS
            else:
                del self._sums[model]
        return found

    def spread(self, weights: Mapping[str, int], clock_ms: int) -> float:
        """1 - min/max of rate / weight, over the models of `weights` that had work during the whole
        window. 0 if these are fewer than two."""
        now_ms, rates = self.machine_ms(clock_ms), self.rates(clock_ms)
        whole = [m for m, since in self._waiting_since.items() if now_ms - since >= WINDOW_MS and m in weights]
        if len(whole) < 2:
            return 0.0
        weighted = [rates.get(m, 0.0) * WEIGHT_ONE / max(1, weights[m]) for m in whole]
        return 1 - min(weighted) / max(weighted) if max(weighted) > 0 else 0.0

    def _drop_old(self, sums: deque[list[int]], now_ms: int) -> None:
        first = (now_ms - WINDOW_MS) // BUCKET_MS
        while sums and sums[0][0] <= first:
            sums.popleft()
