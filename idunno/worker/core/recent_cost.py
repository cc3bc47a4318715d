"""What a model's tasks have cost on this worker lately."""

from __future__ import annotations

from typing import Final

from idunno.base.latency import Timing
from idunno.jobs.cost import CALL_QUERIES, GROWTH, Cost, CostProbe

LARGE_JOB_US: Final = 60_000_000
"""Such a job may get long tasks, which must not be sized by the rows of another input."""
DECAY: Final = 0.8
"""The decay of older tasks' weight at each measurement: the last five make up two thirds."""


class RecentCost:
    """A moving average that starts from a probe. Tasks update the time per row, and the fixed time
    stays."""

    def __init__(self) -> None:
        self._call_us = 0
        self._tasks = self._rows = self._us = 0.0  # the last tasks, their rows and their time
        self.probed_rows = 0  # the most that a complete probe was allowed to run
        self.row_bytes = 0  # of the last probe's output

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

    def needs_probe(self, rows: int) -> bool:
        """Whether a job is large, or its probe would show more than the earlier ones."""
        return self.task_us(rows) > LARGE_JOB_US or min(rows, CALL_QUERIES) > max(1, GROWTH * self.probed_rows)

    def start_from(self, probe: CostProbe) -> None:
        if probe.rows:
            self._call_us, self.row_bytes = probe.cost.call_us, probe.row_bytes
            self._tasks, self._rows, self._us = 1.0, probe.rows, probe.took_us
