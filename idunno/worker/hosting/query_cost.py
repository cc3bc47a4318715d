# Estimates what a model's tasks cost on this worker: a time per call and a time per row.
#
# Rule 1: before a job is split into tasks, its first rows are run in probes of growing size. A
#         Python library may take 50 ms per call, however many rows it has. So probing continues
#         for PROBING_US, and until the rows take clearly longer than the call.
# Rule 2: the first run of a session may take a hundred times as long as the next ones, and a busy
#         machine only ever adds time. So the fastest probe determines the cost of a call, and a
#         probe that takes three times as long does not yet show that rows cost anything.
# Rule 3: afterwards, tasks update the cost per row. The cost per call stays.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.latency import Timing
from idunno.scheduler.core.dispatch.task_size import CALL_QUERIES, TASK_US, Cost

PROBING_US: Final = 10_000
PROBING_US_MAX: Final = 2_000_000
"""No probe starts after this: the job waits meanwhile."""
SECOND_PROBE_ROWS_MAX: Final = 16
SECOND_PROBE_US: Final = 125_000
"""The second probe has as many rows as fit in this time at the first one's cost, at least two."""
PROBE_GROWTH: Final = 8
DECAY: Final = 0.8
"""The decay of older tasks' weight at each measurement: the last five make up two thirds."""


class QueryCost:
    def __init__(self) -> None:
        self._call_us = 0
        self._tasks = self._rows = self._us = 0.0  # the last tasks, their rows and their time
        self._probe_rows = 0  # rows available for probes in the largest input so far

    @property
    def query_us(self) -> int:
        """The time per row of recent tasks; 0: not measured yet."""
        return max(1, round(self._us / self._rows)) if self._rows else 0

    @property
    def estimate(self) -> Cost:
        if not self._rows:
            return Cost()
        return Cost.of_task(self._rows / self._tasks, self._us / self._tasks, self._call_us)

    def task_us(self, rows: int) -> int:
        """How long a task of this many rows is expected to take; 0: not known."""
        return max(self._call_us, self.query_us * rows) if rows else 0

    def record(self, timing: Timing) -> None:
        """Record the duration of a task."""
        if timing.sum_us < 2 * self._call_us and timing.count * self._tasks < self._rows:
            return  # a small task measures the call overhead, not the cost per row
        self._tasks = self._tasks * DECAY + 1
        self._rows = self._rows * DECAY + timing.count
        self._us = self._us * DECAY + timing.sum_us

    async def measure(self, run: Callable[[int], Awaitable[Timing]], rows: int) -> None:
        """Probe an input of this many rows, unless an earlier input has shown as much. `run`
        computes the first rows."""
        rows_max = min(rows, CALL_QUERIES)
        if rows_max <= PROBE_GROWTH * self._probe_rows:
            return
        probes: dict[int, int] = {}  # rows -> time
        with suppress(ModelFailed):  # failing rows do not predict the cost of others
            count = 1
            while count:
                probes[count] = (await run(count)).sum_us
                count = _next_probe(probes, rows_max)
            if _call_us(probes) > PROBING_US:  # the first probe may have been slow only from warm-up
                probes[1] = min(probes[1], (await run(1)).sum_us)
            self._probe_rows = rows_max
        if probes:
            self._call_us, largest = _call_us(probes), max(probes)
            self._tasks, self._rows, self._us = 1.0, largest, probes[largest]


def _call_us(probes: dict[int, int]) -> int:
    """The intercept of the line through the fastest and the largest probe."""
    few, many = min(probes, key=probes.__getitem__), max(probes)
    if few == many:
        return probes[few] if len(probes) > 1 else 0
    return max(0, (many * probes[few] - few * probes[many]) // (many - few))


def _next_probe(probes: dict[int, int], rows_max: int) -> int:
    """The number of rows of the next probe; 0: stop."""
    count, spent_us = max(probes), sum(probes.values())
    if spent_us >= PROBING_US_MAX:
        return 0
    if count == 1:
        next_rows = min(SECOND_PROBE_ROWS_MAX, max(2, SECOND_PROBE_US // max(1, spent_us)))
    else:
        cost = Cost.of_task(count, probes[count], _call_us(probes))
        floor_us = min(PROBE_GROWTH * min(probes.values()), TASK_US)
        budget_us = max(PROBING_US - (spent_us - probes[1]), 2 * cost.call_us, floor_us)
        next_rows = min(PROBE_GROWTH * count, budget_us // cost.query_us)
    next_rows = min(rows_max, next_rows)
    return next_rows if next_rows >= 2 * count else 0
