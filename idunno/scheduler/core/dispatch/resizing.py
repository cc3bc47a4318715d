"""Decides when the rest of a running job gets tasks of another size (decision 19)."""

from __future__ import annotations

from collections import deque
from statistics import median_low
from typing import Final, NamedTuple

from idunno.jobs.cost import Cost
from idunno.scheduler.core.dispatch.task_size import AMORTIZED_US_MAX, TASK_US, Capacity, task_queries

RESULTS_MIN: Final = 3
"""The results before the first cut. Each further cut waits for twice as many."""
RESULTS_KEPT: Final = 9
"""Their median decides, so one slow worker or one odd task changes nothing."""
RESIZE_FACTOR: Final = 3
"""A task size that is off by a smaller factor is kept: a busy machine alone doubles task times."""
BOUND_FACTOR: Final = 1.5
"""The same, where the cluster's size decides: tasks that are too short overload the leader."""
GAIN_MIN: Final = 2
"""A larger size is restored, or kept, if it has done this many times the rows per second."""
GROWN_US_MAX: Final = 200_000_000
"""No cut makes tasks take longer, even if all their time is that of rows: they would time out."""
FEW_QUERIES: Final = 4
"""No cut makes tasks smaller than this, or than the plan did. Smaller ones are tried this many
times larger once, since their time may be nearly all fixed cost."""


class FinishedTask(NamedTuple):
    """The measurements of one task. Tasks are ordered by their duration."""

    took_us: int
    queries: int
    output_bytes: int


class Resize(NamedTuple):
    """A new size for the last `tasks` of a job."""

    tasks: int
    queries: int


class Resizer:
    """The cost of one job's tasks, learned from those that have finished."""

    def __init__(self, planned_queries: int, call_us: int) -> None:
        self._queries_min = min(FEW_QUERIES, planned_queries)
        self._planned_call_us = self._call_us = call_us
        self._cuts = self._count = 0
        self._recent: deque[FinishedTask] = deque(maxlen=RESULTS_KEPT)
        self._before_cut: FinishedTask | None = None
        self._proven: FinishedTask | None = None  # a size that did far better than a smaller one

    @property
    def typical(self) -> FinishedTask:
        """The median of the last tasks."""
        return median_low(self._recent)

    def record(self, task: FinishedTask, cuts: int) -> None:
        """Add a task of the present size. `cuts`: how often the job has been cut."""
        if cuts != self._cuts:
            self._before_cut = self.typical if self._recent else None
            self._cuts, self._count = cuts, 0
            self._recent.clear()
        self._count += 1
        self._recent.append(task)
        if self._count == RESULTS_MIN << cuts and self._before_cut is not None:
            self._compare(*sorted((self._before_cut, self.typical), key=lambda one: one.queries))

    def _compare(self, small: FinishedTask, large: FinishedTask) -> None:
        """Learn from two sizes, unless the costs have clearly changed between them."""
        earlier = self._proven or large
        self._call_us, self._proven = self._planned_call_us, None
        if small.queries == large.queries or small.took_us > 2 * large.took_us:
            return
        row_us = max(0, large.took_us - small.took_us) / (large.queries - small.queries)
        self._call_us = max(self._call_us, round(small.took_us - small.queries * row_us))
        if large.queries * small.took_us >= GAIN_MIN * small.queries * large.took_us:
            self._proven = max(large, earlier, key=lambda one: one.queries)

    def resize(self, size: int, queued: int, capacity: Capacity) -> Resize | None:
        """What to do with `queued` tasks of `size` rows that no worker has yet; None: keep them."""
        if self._count < RESULTS_MIN << self._cuts or not queued:
            return None
        task = self.typical
        cost = Cost.of_task(task.queries, task.took_us, min(self._call_us, task.took_us))
        all_busy = capacity._replace(workers=0)  # no worker can begin at once
        better = task_queries(queued * size, cost, all_busy, task.output_bytes // task.queries)
        better = max(better, self._queries_min)
        if self._proven is not None and task.took_us < RESIZE_FACTOR * self._proven.took_us:
            better = max(better, self._proven.queries)
        better = min(better, size * max(1, GROWN_US_MAX // max(1, task.took_us)))
        if better >= size * (BOUND_FACTOR if task.took_us < capacity.shortest_us else RESIZE_FACTOR):
            return Resize(queued, better)
        if self._is_worth_a_trial(size, queued, capacity):
            return Resize(queued, FEW_QUERIES * size)
        if 2 * cost.call_us >= task.took_us:
            return None  # smaller tasks would end hardly sooner, and do far fewer rows
        if size >= RESIZE_FACTOR * better and task.took_us >= RESIZE_FACTOR * capacity.shortest_us:
            return Resize(queued, better)
        # Of tasks that are long for the cluster's sake, the last one of each slot is divided. That
        # is decided a round early, so that the cut is written before workers take them.
        is_long = 2 * task.took_us > capacity.shortest_us > TASK_US
        if is_long and queued <= 2 * capacity.slots and size >= 2 * better and not capacity.has_backlog:
            return Resize(min(queued, capacity.slots), better)
        return None

    def _is_worth_a_trial(self, size: int, queued: int, capacity: Capacity) -> bool:
        """Whether tasks are tiny, no other size was measured, and the job has time to try one."""
        is_long_job = queued >= 4 * FEW_QUERIES * max(capacity.slots, RESULTS_MIN << (self._cuts + 1))
        is_tiny = size <= FEW_QUERIES and self.typical.took_us <= AMORTIZED_US_MAX
        return is_tiny and is_long_job and self._before_cut is None
