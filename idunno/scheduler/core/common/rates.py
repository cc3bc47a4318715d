# Queries per second of each model over the last 10 s, and how far
# apart the models are.
#
# Rule 1: The rates count what the state machine completed, in machine time. So every node can
#         report them. The leader counts the rows of a split earlier: as they are scored.
# Rule 2: Between two entries, machine time is the newest stamp plus the time that has passed on
#         this node's own clock.
# Rule 3: The spread includes only models that had work waiting during the whole window. A model
#         without work is slow only because it gets no requests.
# Rule 4: A turn in memory may fill most of 10 s. So while models take turns, those that have had
#         work all the time are compared over up to a minute. So they are while splits of datasets
#         run, which take seconds.
from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Mapping
from itertools import takewhile
from typing import Final, NamedTuple

WINDOW_MS: Final = 10_000
LONG_WINDOW_MS: Final = 60_000
BUCKET_MS: Final = 100
"""Completions within a tenth of a second are kept as one sum: at most 601 pairs for each model, and
1 % of the window."""
WEIGHT_ONE: Final = 1_000


class Comparison(NamedTuple):
    """Of the models that had work during the whole window."""

    window_ms: int
    rates: dict[str, float]
    spread: float  # 1 - min/max of rate / weight; 0 for fewer than two models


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
        self.add(model, queries, at_ms)

    def add(self, model: str, queries: int, at_ms: int) -> None:
        """Count rows at a time that need not be the stamp of an entry."""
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

    def rates(self, clock_ms: int, delay_ms: int = 0) -> dict[str, float]:
        """Queries/s of every model that completed any rows in the last 10 s. `delay_ms`: for so
        long, a lack of news is no sign that nothing was completed."""
        now_ms = max(self._last_ms, self.machine_ms(clock_ms) - delay_ms)
        for model, sums in list(self._sums.items()):
            self._drop_old(sums, now_ms)
            if not sums:
                del self._sums[model]
        return {model: rate for model in sorted(self._sums) if (rate := self._rate(model, WINDOW_MS, now_ms))}

    def compare(
        self,
        weights: Mapping[str, int],
        clock_ms: int,
        *,
        take_turns: bool = False,
        group: Callable[[str], Hashable] = lambda model: None,
    ) -> Comparison:
        """Compare the models of `weights` that have had work for 10 s. Only those of one `group`
        are meant to have equal shares."""
        now_ms = self.machine_ms(clock_ms)
        waited = {m: now_ms - at for m, at in self._waiting_since.items() if now_ms - at >= WINDOW_MS and m in weights}
        window_ms = min(LONG_WINDOW_MS, *waited.values()) if take_turns and len(waited) > 1 else WINDOW_MS
        rates = {model: self._rate(model, window_ms, now_ms) for model in waited}
        weighted: dict[Hashable, list[float]] = {}
        for model, rate in rates.items():
            weighted.setdefault(group(model), []).append(rate * WEIGHT_ONE / max(1, weights[model]))
        spreads = (1 - min(shares) / max(shares) for shares in weighted.values() if any(shares))
        return Comparison(window_ms, rates, max(spreads, default=0.0))

    def _rate(self, model: str, window_ms: int, now_ms: int) -> float:
        first = (now_ms - window_ms) // BUCKET_MS
        recent = takewhile(lambda pair: pair[0] > first, reversed(self._sums.get(model, ())))
        return sum(queries for _, queries in recent) * 1000 / window_ms

    def _drop_old(self, sums: deque[list[int]], now_ms: int) -> None:
        first = (now_ms - LONG_WINDOW_MS) // BUCKET_MS
        while sums and sums[0][0] <= first:
            sums.popleft()
