"""What a task costs, and the probe that measures it before a job is divided into tasks.

Rule 1: a library may take 50 ms for a call, however many rows it has. So the probe runs more and
        more rows, until they take clearly longer than the call. One size cannot tell the two apart.
Rule 2: warm-up and a busy machine only ever add time. So each size counts with the fastest run of
        at least as many rows, and a run that would end the probe is repeated if it may be noise.
        If the two differ, the probe grows until the rows also outweigh that difference.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

CALL_QUERIES: Final = 4_096
"""The usual limit of rows in one model call (ROWS_MAX in runner/interface/model.py)."""
GROWTH: Final = 8
RUN_US: Final = 10_000
"""The probe grows at least until its rows take about this long."""
STALL_US: Final = 250_000
"""A run up to this long may have been mostly a wait for a core, and is cheap to repeat."""
PROBE_US_MAX: Final = 2_000_000
"""The probe stops growing after this time, because the job waits for it."""
SAMPLE_ROWS: Final = (4, 32)
"""The first sizes in a dataset's sample, whose outputs also decide the types of the parts."""


class Cost(NamedTuple):
    """The duration of a task: a fixed time per call, plus a time per row."""

    query_us: int = 0  # 0: not measured
    call_us: int = 0

    @classmethod
    def of_task(cls, queries: float, took_us: float, call_us: int) -> Cost:
        """The rows count with at least a fourth of the time. Less could be an error of the
        measurement, and would make tasks far larger than any that was tried."""
        return cls(max(1, round(max(took_us - call_us, took_us / 4) / queries)), call_us)


class CostProbe:
    """A measurement of a Cost. The caller runs the rows that `sizes` asks for, and records each
    time. `first_sizes`: the rows of the first run, and the fewest of the second."""

    def __init__(self, first_sizes: tuple[int, int] = (1, 2), run_us: int = RUN_US) -> None:
        self._first_rows, self._second_rows = first_sizes
        self._run_us = run_us
        self._times_us: dict[int, int] = {}  # by the number of rows
        self._noise_us = 0  # the largest difference between two runs of one size
        self.row_bytes = 0  # of the largest run's output

    @property
    def rows(self) -> int:
        """The size of the largest run; 0: none was recorded."""
        return max(self._times_us, default=0)

    @property
    def took_us(self) -> int:
        """The time of the largest run."""
        return self._times_us.get(self.rows, 0)

    @property
    def row_ns(self) -> int:
        """The time per row of the largest run, with its share of the fixed time."""
        return max(1, 1000 * self.took_us // max(1, self.rows))

    @property
    def is_slow(self) -> bool:
        """Whether the job should wait for no further run."""
        return self.rows > 1 and sum(self._times_us.values()) >= PROBE_US_MAX

    @property
    def cost(self) -> Cost:
        """The line through the largest run, and the smaller one that was least disturbed."""
        if not self._times_us:
            return Cost()
        many, took_us = self.rows, self.took_us
        intercepts = [(many * us - few * took_us) // (many - few) for few, us in self._times_us.items() if few < many]
        return Cost.of_task(many, took_us, max(0, min(intercepts, default=took_us)))

    def record(self, rows: int, took_us: int, output_bytes: int = 0) -> None:
        """Record a run, which also bounds the times of smaller ones."""
        if rows >= self.rows:
            self.row_bytes = -(-output_bytes // rows)
            self._noise_us = max(self._noise_us, abs(took_us - self._times_us.get(rows, took_us)))
        self._times_us.setdefault(rows, took_us)
        for size, known_us in self._times_us.items():
            if size <= rows:
                self._times_us[size] = min(known_us, took_us)

    def sizes(self, rows_max: int) -> Iterator[int]:
        """The rows of each run on an input. A run that the caller does not record is followed by a
        larger one. A further input gets one short run, unless the probe needs its rows to grow."""
        rows = min(rows_max, self._larger() if self.rows else self._first_rows)
        if rows_max and rows <= self.rows:
            yield min(rows_max, max(1, 1000 * self._run_us // (4 * self.row_ns)))
            return
        while rows:
            yield rows
            if self._may_be_warm_up():
                yield min(self._times_us)
            if rows == rows_max:
                return
            is_recorded = rows == self.rows
            if is_recorded and not self._larger() and self._may_be_noise():
                yield rows
            rows = min(rows_max, self._larger() if is_recorded else GROWTH * rows)

    def _larger(self) -> int:
        """The size of the next run; 0: it would not show enough to be worth the wait."""
        if self.is_slow:
            return 0
        if len(self._times_us) == 1:
            affordable = self.rows * STALL_US // max(1, 2 * self.took_us)
            return max(self._second_rows, 2 * self.rows, min(GROWTH * self.rows, affordable))
        cost, fastest_us = self.cost, min(self._times_us.values())
        wanted_us = max(self._run_us, 2 * cost.call_us, min(4 * fastest_us, STALL_US))
        wanted_us = max(wanted_us, min(GROWTH * self._noise_us, PROBE_US_MAX // 2))
        rows = min(GROWTH * self.rows, wanted_us // cost.query_us)
        return rows if rows >= 2 * self.rows else 0

    def _may_be_warm_up(self) -> bool:
        """Whether only the first run suggests that a slow model has a large fixed time."""
        return len(self._times_us) == 2 and STALL_US < self.took_us < 4 * self.cost.call_us

    def _may_be_noise(self) -> bool:
        """Whether no smaller run confirms the largest one's time per row, and that run is short,
        only the second, or far slower per row than a smaller one."""
        ratios = [1000 * us / rows / self.row_ns for rows, us in self._times_us.items() if rows < self.rows]
        ratio_max = 1.1 if self.took_us < STALL_US else 1.5  # a long run is costly to repeat
        if self.is_slow or any(0.95 < ratio < ratio_max for ratio in ratios):
            return False
        return self.took_us < STALL_US or len(ratios) == 1 or min(ratios) < 0.5
