# Chooses the number of rows in a task.
from __future__ import annotations

from typing import Final, NamedTuple

TASK_US: Final = 250_000
"""The target duration of a task. Dispatch (1 ms) then costs 0.4 %, and neither a lost worker nor a
waiting model loses much."""
CHEAP_QUERIES: Final = 64
CHEAP_US: Final = 100_000
"""The target duration of a task with more than CHEAP_QUERIES rows. Shares are counted in rows, so a
large task would put its model seconds ahead of a costlier one. With 256, the rates of two models
were up to 7 % apart instead of 2 %."""
SHARE_US: Final = 25_000
"""The minimum task duration when a small job is spread over the workers that have the model loaded.
Shorter tasks would cost more to dispatch and store than they save."""
CALL_RATIO: Final = 4
"""A task's rows take at least this many times the overhead of a call, which is then 20 % at
most."""
AMORTIZED_US_MAX: Final = 4_000_000
"""The longest that a task is made for CALL_RATIO, because other models wait meanwhile."""
ALONE_CALL_RATIO: Final = 25
"""While no other model waits, TASK_US grows by this many times that overhead, to at most twice."""
STORED_QUERIES: Final = 1_024
"""The output of more rows takes about 10 ms to store, which is too much for a task of CHEAP_US."""
CALL_QUERIES: Final = 4_096
"""The usual limit of rows in one model call (ROWS_MAX in runner/interface/model.py)."""
QUERIES_UNMEASURED: Final = 32
"""The size before the first measurement: less than half a second for models that take up to 15 ms a
row, and a start for slower ones."""
QUERIES_MAX: Final = 65_536
"""The most rows in a task, which bounds its output."""
RESIZE_FACTOR: Final = 3
"""A task size that is off by a smaller factor is kept: a busy machine alone doubles task times."""


class Cost(NamedTuple):
    """The duration of a task: a fixed time per call, plus a time per row."""

    query_us: int = 0  # 0: not measured
    call_us: int = 0

    @classmethod
    def of_task(cls, queries: float, took_us: float, call_us: int) -> Cost:
        """The rows count with at least a fourth of the time. Less could be an error of the
        measurement, and would make tasks far larger than any that was tried."""
        return cls(max(1, round(max(took_us - call_us, took_us / 4) / queries)), call_us)


def best_queries(cost: Cost, *, is_alone: bool = False) -> int:
    """The number of rows in a task of a long job. `is_alone`: no other model has rows waiting."""
    if not cost.query_us:
        return QUERIES_UNMEASURED
    row_us = cost.query_us + cost.call_us / CALL_QUERIES
    worth_a_call = min(CALL_QUERIES, min(CALL_RATIO * cost.call_us, AMORTIZED_US_MAX) / cost.query_us)
    size = max(min(TASK_US / row_us, CHEAP_QUERIES), CHEAP_US / row_us, worth_a_call)
    if is_alone and size > STORED_QUERIES:
        size = max(size, min(TASK_US + ALONE_CALL_RATIO * cost.call_us, 2 * TASK_US) / row_us)
    return max(1, min(QUERIES_MAX, int(size)))


def task_queries(batch_size: int, queries: int, cost: Cost, workers: int, *, is_alone: bool = False) -> int:
    """The rows in each task of a job of `queries`, at most QUERIES_MAX. `batch_size`: the size that
    a user has chosen, or 0. `workers`: those that can begin at once."""
    if batch_size:
        return min(QUERIES_MAX, batch_size)
    if not cost.query_us:
        return QUERIES_UNMEASURED
    tasks = max(1, -(-queries // best_queries(cost, is_alone=is_alone)))
    if tasks < workers:
        tasks = max(tasks, min(workers, queries * cost.query_us // max(SHARE_US, cost.call_us)))
    return max(1, -(-queries // tasks))


def spread(size: int, queries: int, workers: int) -> int:
    """`size`, or less if a worker would get no task otherwise."""
    return min(size, -(-queries // max(1, workers)))


def least_queries(queries: int, numbers: int) -> int:
    """The size that leaves half of a job's unused task `numbers` for later cuts."""
    return -(-queries // max(1, numbers // 2))


def is_far_off(size: int, better: int) -> bool:
    return max(size, better) >= RESIZE_FACTOR * min(size, better)
