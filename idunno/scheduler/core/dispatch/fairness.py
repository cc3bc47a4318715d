# Fair queueing: each model or client gets queries per second in proportion to its weight.
#
# Rule 1: Each key (a model or a client) has a virtual time. Served rows advance it by rows /
#         weight, and the key that is furthest behind goes first. Rows are counted, not tasks or
#         seconds: a model whose row costs 50 times more gets 50 times more compute time.
# Rule 2: Keys cannot hoard credit. A key that was idle comes back at the current virtual time
#         (start-time fair queueing, Goyal et al. 1996, section 2). A key that could not be served
#         lags behind the next by at most CREDIT_GRAINS of the largest tasks, its own or others'.
#         Keys that lag together keep such distances, because they may share a slow worker.
#         Returned rows were never served, so they come on top until they are leased again. The
#         largest such amount counts for all keys that lag.
# Rule 3: The same clock shares between models (by weight) and between the clients of a model
#         (weight 1 each).
# Rule 4: The first key, the key furthest ahead and the largest grain are at the ends of sorted
#         lists. So a task costs a search in these lists, not a scan of all keys. Only keys that lag
#         beyond their credit are scanned.
from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final

import msgspec

WEIGHT_ONE: Final = 1_000
"""Weights are whole thousandths, as in the registry."""
CREDIT_GRAINS: Final = 2
"""The most that a key may lag, in tasks, apart from returned rows. Picking the key furthest behind
causes a lag of at most one; the second allows for a task that goes out of turn."""
IDLE_KEPT_MAX: Final = 256
"""How many idle keys keep their debt. Beyond that the smallest debts are forgotten (each is about
one task)."""


class _Share(msgspec.Struct):
    time: float = 0.0  # virtual: rows per weight 1
    weight: int = WEIGHT_ONE
    grain: float = 0.0  # how far the last task advanced `time`
    returned: float = 0.0  # what refunds have taken off `time`, and no lease has added again
    active: bool = False


class FairClock[K: str]:
    """Virtual times of competing keys. They are soft state: with a new clock all keys are equal."""

    def __init__(self) -> None:
        self._shares: dict[K, _Share] = {}
        self._order: list[tuple[float, K]] = []  # the active keys; the key furthest behind is first
        self._grains: list[float] = []  # the grains of the active keys, rising
        self._idle = 0
        self._floor = 0.0  # the virtual time of the system; it never goes back
        self.credit = 0.0  # how far a key may lag in any case, in rows per weight

    def __len__(self) -> int:
        """How many keys are active."""
        return len(self._order)

    def time(self, key: K) -> float:
        share = self._shares.get(key)
        return share.time if share is not None else self._floor

    def is_active(self, key: K) -> bool:
        share = self._shares.get(key)
        return share is not None and share.active

    def weight(self, key: K) -> int:
        share = self._shares.get(key)
        return share.weight if share is not None else WEIGHT_ONE

    def activate(self, key: K, weight: int = WEIGHT_ONE) -> None:
        """`key` has work from now on, or has another weight. A key that was idle joins at the
        current virtual time."""
        share = self._shares.get(key)
        if share is None:
            share = self._shares[key] = _Share()
            self._idle += 1
        share.weight = max(1, weight)
        if not share.active:
            self._raise_floor()
            share.time = max(share.time, self._floor)
            share.active, share.returned = True, 0.0
            self._idle -= 1
            self._insert(key, share)

    def deactivate(self, key: K) -> None:
        """`key` has no work now. It still owes what it was served beyond its share."""
        share = self._shares.get(key)
        if share is None or not share.active:
            return
        self._raise_floor()
        self._remove(key, share)
        share.active = False
        self._idle += 1
        if self._idle > IDLE_KEPT_MAX:
            self._prune()

    def charge(self, key: K, queries: int) -> None:
        """Advance `key` by this many leased rows."""
        share = self._shares.get(key)
        if share is None:
            return
        grain = queries * WEIGHT_ONE / share.weight
        share.returned = max(0.0, share.returned - grain)
        self._set(key, share, share.time + grain, grain)
        self._raise_floor()

    def refund(self, key: K, queries: int) -> None:
        """Undo the charge for rows that were returned without a result."""
        share = self._shares.get(key)
        if share is not None:
            refunded = queries * WEIGHT_ONE / share.weight
            share.returned = max(0.0, share.returned + refunded)  # a corrected estimate may be negative
            self._set(key, share, share.time - refunded, share.grain)

    def level(self, stalled: set[K]) -> None:
        """Nothing can serve these active keys now. They must not hold back the time at which others
        join, nor let them lag by the size of their own tasks."""
        others = (time for time, key in self._order if key not in stalled)
        time = next(others, self._floor)
        for key in stalled:
            self._shares[key].returned = 0.0
            self._set(key, self._shares[key], max(time, self._shares[key].time), 0.0)

    def order(self) -> list[K]:
        """The active keys. The key furthest behind comes first; equal keys are sorted by name."""
        return list(self)

    def __iter__(self) -> Iterator[K]:
        """The same as `order`, for callers that mostly need the first key. Nothing may change
        meanwhile."""
        self._cap_credit()
        return (key for _, key in self._order)

    def next_keys(self, count: int) -> list[K]:
        """The keys whose turn it is, or will be after one more task of the first."""
        if not self._order:
            return []
        time, first = self._order[0]
        return [key for at, key in self._order[:count] if at <= time + self._shares[first].grain]

    def lag(self, key: K) -> float:
        """How far `key` is behind the active key that is furthest ahead, in rows per weight."""
        return max(0.0, self._order[-1][0] - self.time(key)) if self._order else 0.0

    def _set(self, key: K, share: _Share, time: float, grain: float) -> None:
        if share.active:
            self._remove(key, share)
        share.time, share.grain = time, grain
        if share.active:
            self._insert(key, share)

    def _insert(self, key: K, share: _Share) -> None:
        insort(self._order, (share.time, key))
        insort(self._grains, share.grain)

    def _remove(self, key: K, share: _Share) -> None:
        del self._order[bisect_left(self._order, (share.time, key))]
        del self._grains[bisect_left(self._grains, share.grain)]

    def _raise_floor(self) -> None:
        if self._order:
            self._floor = max(self._floor, self._order[0][0])

    def _cap_credit(self) -> None:
        if len(self._order) < 2:
            return
        least = self._order[-1][0] - max(self.credit, CREDIT_GRAINS * self._grains[-1])
        if self._order[0][0] >= least:
            return
        least -= max(self._shares[key].returned for _, key in self._behind(least))
        lagging = self._behind(least)
        grains = list(accumulate((self._shares[key].grain for _, key in lagging), max))
        time = least
        for at in reversed(range(len(lagging))):
            old, key = lagging[at]
            self._order[at] = (time, key)
            self._shares[key].time = time
            if at:
                time -= min(old - lagging[at - 1][0], max(self.credit, CREDIT_GRAINS * grains[at]))
        self._order.sort()

    def _behind(self, time: float) -> list[tuple[float, K]]:
        return self._order[: bisect_right(self._order, time, key=lambda entry: entry[0])]

    def _prune(self) -> None:
        idle: Iterable[tuple[float, K]] = sorted((s.time, k) for k, s in self._shares.items() if not s.active)
        for position, (time, key) in enumerate(idle):
            if time <= self._floor or position < IDLE_KEPT_MAX // 2:
                del self._shares[key]
                self._idle -= 1
