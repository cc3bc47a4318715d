# How many rows make a task.
from __future__ import annotations

from typing import Final, NamedTuple

TASK_US: Final = 250_000
"""A task should take about a quarter of a second. Then handing it out takes 0.4 % of it (1 ms). A
lost worker loses no more than that, and another model waits no longer than that for its turn."""
CHEAP_QUERIES: Final = 64
CHEAP_US: Final = 100_000
"""A task with more than CHEAP_QUERIES takes only so long. Shares are counted in rows, so a large
task would put its model seconds ahead of one with costlier rows. With 256, the rates of two
models were up to 7 % apart instead of 2 %."""
SHARE_US: Final = 25_000
"""A job that is less than a task for each worker is shared among those that have the model loaded,
in tasks that take at least this. Shorter ones would cost more to hand out and store than they
save."""
CALLS: Final = 4
"""The rows of a task take at least so many times as long as a call does without any. Then calls
cost a fifth of the time at most."""
CALLS_US_MAX: Final = 4_000_000
"""But they take no longer than this for that reason, because other models wait meanwhile."""
CALL_QUERIES: Final = 4_096
"""No call of a model has more (ROWS_MAX in runner/batching/batched_model.py)."""
QUERIES_UNMEASURED: Final = 32
"""The size before the first measurement: less than half a second for models that take up to 15 ms a
row, and a start for slower ones."""
QUERIES_MAX: Final = 65_536
"""This limits a task's output."""
OFF_BY: Final = 3
"""A size that is off by less is kept: a busy machine alone makes tasks take twice as long."""


class Cost(NamedTuple):
    """The time of a task: that of a call, whatever its size, and so much more for each row."""

    query_us: int = 0  # 0: not measured
    call_us: int = 0

    @classmethod
    def of_task(cls, queries: float, took_us: float, call_us: int) -> Cost:
        """The rows count with at least a fourth of the time. Less could be an error of the
        measurement, and would make tasks far larger than any that was tried."""
        return cls(max(1, round(max(took_us - call_us, took_us / 4) / queries)), call_us)


def best_queries(cost: Cost) -> int:
    """The number of rows in a task of a long job."""
    if not cost.query_us:
        return QUERIES_UNMEASURED
    each_us = cost.query_us + cost.call_us / CALL_QUERIES
    worth_a_call = min(CALL_QUERIES, min(CALLS * cost.call_us, CALLS_US_MAX) / cost.query_us)
    size = max(min(TASK_US / each_us, CHEAP_QUERIES), CHEAP_US / each_us, worth_a_call)
    return max(1, min(QUERIES_MAX, int(size)))


def task_queries(given: int, queries: int, cost: Cost, workers: int) -> int:
    """The number of rows in each task of a job of `queries`, at most QUERIES_MAX.

    `given`: the batch size that a user has chosen, or 0. `workers`: those that can begin at once.
    """
    if given:
        return min(QUERIES_MAX, given)
    if not cost.query_us:
        return QUERIES_UNMEASURED
    tasks = max(1, -(-queries // best_queries(cost)))
    if tasks < workers:
        tasks = max(tasks, min(workers, queries * cost.query_us // max(SHARE_US, cost.call_us)))
    return max(1, -(-queries // tasks))


def least_queries(queries: int, numbers: int) -> int:
    """The size that leaves half of a job's unused task `numbers` for later cuts."""
    return -(-queries // max(1, numbers // 2))


def is_far_off(size: int, better: int) -> bool:
    return max(size, better) >= OFF_BY * min(size, better)
