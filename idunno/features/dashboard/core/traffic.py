# Traffic counts over an interval, and one day of them in steps.
from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Final

import msgspec

from idunno.base.ids import NodeId

STEP_S: Final = 600
STEPS: Final = 144
STEPS_OWED: Final = 6
"""A node that returns within this many steps is asked for the steps that it missed."""


class Traffic(msgspec.Struct, frozen=True, array_like=True, gc=False):
    seconds: float = 0.0  # observed
    failed: int = 0  # requests
    queries: int = 0  # of jobs
    classes: tuple[int, ...] = ()  # latency histogram of successful requests
    rows: int = 0  # of these requests

    @property
    def requests(self) -> int:
        return sum(self.classes) + self.failed

    def per_s(self, count: int) -> float:
        return round(count / self.seconds, 2) if self.seconds else 0.0

    def since(self, earlier: Traffic, seconds: float) -> Traffic:
        """Both count from the start of a gateway. If it has restarted, all of this is new."""
        classes = tuple(now - then for now, then in zip_longest(self.classes, earlier.classes, fillvalue=0))
        if min((self.failed - earlier.failed, self.rows - earlier.rows, *classes)) < 0:
            return msgspec.structs.replace(self, seconds=seconds)
        return Traffic(seconds, self.failed - earlier.failed, 0, classes, self.rows - earlier.rows)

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
    )


class Charts(msgspec.Struct, frozen=True):
    """A value for each step of a day; None where this node did not run."""

    start: int
    step: int
    requests: int  # of the whole day
    rate: list[float | None]
    failed: list[int | None]
    p95: list[float | None]
    batch_rate: list[float | None]


class Day(msgspec.Struct):
    """By the number of the step since 1970."""

    own: dict[int, Traffic] = {}
    others: dict[int, Traffic] = {}  # the sum of all other nodes, as reported after the step
    owed: dict[int, list[str]] = {}  # the ids of the nodes that have not reported yet

    def add(self, traffic: Traffic, now_s: float) -> None:
        """`traffic` has ended now."""
        step = int((now_s - traffic.seconds / 2) // STEP_S)
        if step not in self.own:
            self.own, self.others = (
                {at: one for at, one in steps.items() if step - STEPS < at <= step} for steps in (self.own, self.others)
            )
        self.own[step] = together([self.own.get(step, Traffic()), traffic], in_turn=True)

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
        return Charts(
            start=first * STEP_S,
            step=STEP_S,
            requests=sum(step.requests for step in steps if step is not None),
            rate=[None if step is None else step.per_s(step.requests) for step in steps],
            failed=[None if step is None else step.failed for step in steps],
            p95=[None if step is None else step.percentile_s(0.95, bounds_s) for step in steps],
            batch_rate=[None if step is None else step.per_s(step.queries) for step in steps],
        )
