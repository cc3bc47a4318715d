# Traffic counts over an interval, and one day of them in steps.
from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Final

import msgspec

from idunno.base.ids import NodeId

STEP_S: Final = 600
STEPS: Final = 144
STEPS_OWED: Final = 6
"""A node that returns within this many steps is asked for the steps that it missed."""
FINE_STEP_S: Final = 10
FINE_STEPS: Final = 90
"""Fifteen minutes, in which an incident of a minute has a shape."""


class Traffic(msgspec.Struct, frozen=True, array_like=True, gc=False):
    seconds: float = 0.0  # observed
    failed: int = 0  # requests
    queries: int = 0  # of jobs
    classes: tuple[int, ...] = ()  # latency histogram of successful requests
    rows: int = 0  # of these requests
    rejected: int = 0  # of `failed`, by the caller's fault

    @property
    def faults(self) -> int:
        return self.failed - self.rejected

    @property
    def requests(self) -> int:
        return sum(self.classes) + self.failed

    def per_s(self, count: int) -> float:
        return round(count / self.seconds, 2) if self.seconds else 0.0

    def since(self, earlier: Traffic, seconds: float) -> Traffic:
        """Both count from the start of a gateway. If it has restarted, all of this is new."""
        classes = tuple(now - then for now, then in zip_longest(self.classes, earlier.classes, fillvalue=0))
        failed = self.failed - earlier.failed
        rejected = self.rejected - earlier.rejected
        rows = self.rows - earlier.rows
        if min((failed - rejected, rows, rejected, *classes)) < 0:
            return msgspec.structs.replace(self, seconds=seconds)
        return Traffic(seconds, failed, 0, classes, rows, rejected)

    def percentile_s(self, share: float, bounds_s: Sequence[float]) -> float | None:
        """The latency at this quantile, interpolated within its bucket."""
        wanted = share * sum(self.classes)
        for count, low, high in zip(self.classes, (0.0, *bounds_s), (*bounds_s, bounds_s[-1]), strict=False):
            if 0 < wanted <= count:
                return round(low + (high - low) * wanted / count, 5)
            wanted -= count
        return None


def together(parts: Iterable[Traffic], *, in_turn: bool = False) -> Traffic:
    """Sum concurrent parts or, with `in_turn`, consecutive ones."""
    parts = list(parts)
    seconds = [part.seconds for part in parts]
    return Traffic(
        sum(seconds) if in_turn else max(seconds, default=0.0),
        sum(part.failed for part in parts),
        sum(part.queries for part in parts),
        tuple(map(sum, zip_longest(*(part.classes for part in parts), fillvalue=0))),
        sum(part.rows for part in parts),
        sum(part.rejected for part in parts),
    )


class Charts(msgspec.Struct, frozen=True):
    """A value for each step of a period; None where nothing was observed."""

    start: int
    step: int
    requests: int  # of the whole period
    rate: list[float | None]
    failed: list[int | None]
    p95: list[float | None]
    batch_rate: list[float | None]
    faults: list[int | None]


def _charts(steps: Sequence[Traffic | None], first: int, step_s: int, bounds_s: Sequence[float]) -> Charts:
    return Charts(
        start=first * step_s,
        step=step_s,
        requests=sum(step.requests for step in steps if step is not None),
        rate=[None if step is None else step.per_s(step.requests) for step in steps],
        failed=[None if step is None else step.failed for step in steps],
        p95=[None if step is None else step.percentile_s(0.95, bounds_s) for step in steps],
        batch_rate=[None if step is None else step.per_s(step.queries) for step in steps],
        faults=[None if step is None else step.faults for step in steps],
    )


def fine_steps(steps: Mapping[int, Traffic], now_s: float) -> dict[int, Traffic]:
    """The steps of the last 15 minutes."""
    now = int(now_s // FINE_STEP_S)
    return {at: one for at, one in steps.items() if now - FINE_STEPS < at <= now}


def fine_charts(nodes: Collection[Mapping[int, Traffic]], now_s: float, bounds_s: Sequence[float]) -> Charts:
    """The last 15 minutes, as the sum of each node's fine steps."""
    first = int(now_s // FINE_STEP_S) - FINE_STEPS + 1
    return _charts(_sums(nodes, range(first, first + FINE_STEPS)), first, FINE_STEP_S, bounds_s)


def day_charts(nodes: Collection[Mapping[int, Traffic]], now_s: float, bounds_s: Sequence[float]) -> Charts:
    """The last day, as the sum of each node's steps."""
    first = int(now_s // STEP_S) - STEPS + 1
    return _charts(_sums(nodes, range(first, first + STEPS)), first, STEP_S, bounds_s)


def _sums(nodes: Collection[Mapping[int, Traffic]], steps: range) -> list[Traffic | None]:
    by_step = ([node[at] for node in nodes if at in node] for at in steps)
    return [together(parts) if parts else None for parts in by_step]


class Day(msgspec.Struct):
    """By the number of the step since 1970."""

    own: dict[int, Traffic] = {}
    others: dict[int, Traffic] = {}  # the sum of all other nodes, as reported after the step
    owed: dict[int, list[str]] = {}  # the ids of the nodes that have not reported yet
    fine: dict[int, Traffic] = {}  # the end of `own`, in fine steps

    def add(self, traffic: Traffic, now_s: float) -> None:
        """`traffic` has ended now."""
        step = int((now_s - traffic.seconds / 2) // STEP_S)
        if step not in self.own:
            self.own, self.others = (
                {at: one for at, one in steps.items() if step - STEPS < at <= step} for steps in (self.own, self.others)
            )
        self.own[step] = together([self.own.get(step, Traffic()), traffic], in_turn=True)
        step = int((now_s - traffic.seconds / 2) // FINE_STEP_S)
        self.fine[step] = together([self.fine.get(step, Traffic()), traffic], in_turn=True)
        self.fine = fine_steps(self.fine, now_s)

    def due(self, others: Sequence[str], now_s: float) -> dict[int, list[str]]:
        """For each recent finished step, the nodes that have not reported yet."""
        now = int(now_s // STEP_S)
        self.owed = {
            at: self.owed.get(at, []) if at in self.others else list(others)
            for at in range(now - STEPS_OWED, now)
            if at in self.own
        }
        return self.owed

    def reported(self, step: int, parts: Mapping[NodeId, Traffic]) -> None:
        """`parts`: by the ids of the nodes that have reported a step of `due`."""
        self.others[step] = together([self.others.get(step, Traffic()), *parts.values()])
        self.owed[step] = [node for node in self.owed[step] if node not in parts]

    def charts(self, recent: Mapping[int, Traffic], now_s: float, bounds_s: Sequence[float]) -> Charts:
        """`lately`: the others' sums for the steps that they have not reported yet."""
        first, others = int(now_s // STEP_S) - STEPS + 1, {**recent, **self.others}
        steps = [
            together([self.own[at], others.get(at, Traffic())]) if at in self.own else None
            for at in range(first, first + STEPS)
        ]
        return _charts(steps, first, STEP_S, bounds_s)
