"""Chooses the number of rows in a task (decision 19)."""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from idunno.jobs.cost import CALL_QUERIES, Cost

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
STORED_BYTES: Final = 64 * 1024
"""So does a larger output of a few rows, such as a network's scores for a thousand classes."""
QUERIES_UNMEASURED: Final = 32
"""The size before the first measurement: less than half a second for models that take up to 15 ms a
row, and a start for slower ones."""
QUERIES_MAX: Final = 65_536
"""The most rows in a task, which bounds its output."""
LEADER_US: Final = 3_000
"""The leader's CPU time for one task, in a large cluster."""
TASKS_PER_S: Final = 100
"""The most tasks that a cluster should finish in a second: a third of the leader's core."""
US_PER_WORKER: Final = 25_000
"""The duration of a task for each worker of the cluster. Every node applies every task, in 0.7 ms,
which is then 3 % of all CPU time."""
LONG_US_MAX: Final = 20_000_000
"""The longest that a task is made for a cluster's size. Requests may slow it down tenfold, and it
must still end within its timeout."""
LONG_BYTES_MAX: Final = 64 * 1024**2
"""The largest output for which a task is made longer."""
TAIL_FACTOR: Final = 3
"""The last tasks of a job are this much shorter, so that all slots end at about the same time."""


def best_queries(cost: Cost, *, is_alone: bool = False, row_bytes: int = 0) -> int:
    """The number of rows in a task of a long job. `is_alone`: no other model has rows waiting."""
    if not cost.query_us:
        return QUERIES_UNMEASURED
    row_us = cost.query_us + cost.call_us / CALL_QUERIES
    worth_a_call = min(CALL_QUERIES, min(CALL_RATIO * cost.call_us, AMORTIZED_US_MAX) / cost.query_us)
    size = max(min(TASK_US / row_us, CHEAP_QUERIES), CHEAP_US / row_us, worth_a_call)
    if is_alone and size > STORED_QUERIES:
        size = max(size, min(TASK_US + ALONE_CALL_RATIO * cost.call_us, 2 * TASK_US) / row_us)
    elif is_alone and size * row_bytes > STORED_BYTES:
        size = max(size, 2 * TASK_US / row_us)
    return max(1, min(QUERIES_MAX, int(size)))


def shortest_task_us(workers: int, slots: int) -> int:
    """The task duration that keeps the tasks per second of a whole cluster within their bound."""
    return min(LONG_US_MAX, max(workers * US_PER_WORKER, slots * 1_000_000 // TASKS_PER_S))


class Capacity(NamedTuple):
    """What the cluster offers a job, and asks of its tasks."""

    workers: int  # that have the model loaded, and so can begin at once
    slots: int = 0  # of all workers that serve the model
    shortest_us: int = 0  # see `shortest_task_us`
    is_alone: bool = False  # no other model has rows waiting
    has_backlog: bool = False  # other jobs can keep all slots busy


def task_queries(queries: int, cost: Cost, capacity: Capacity, row_bytes: int = 0) -> int:
    """The rows in each task of a job with `queries` left. `row_bytes`: the output of one row."""
    if not cost.query_us:
        return QUERIES_UNMEASURED
    work_us = queries * cost.query_us
    tasks = math.ceil(queries / best_queries(cost, is_alone=capacity.is_alone, row_bytes=row_bytes))
    tasks = max(tasks, min(capacity.workers, work_us // max(SHARE_US, cost.call_us)))
    tasks += _to_fill_last_round(tasks, work_us, cost, capacity)
    if capacity.shortest_us > CHEAP_US:
        fewest = math.ceil(max(queries / QUERIES_MAX, queries * row_bytes / LONG_BYTES_MAX))
        tasks = min(tasks, max(fewest, _tasks_max(work_us, capacity)))
    return max(1, math.ceil(queries / max(1, tasks)))


def _to_fill_last_round(tasks: int, work_us: int, cost: Cost, capacity: Capacity) -> int:
    """The further tasks with which slots that begin together also end together."""
    begin_together = capacity.workers and capacity.is_alone and not capacity.has_backlog
    if not begin_together or not 0 < capacity.slots < tasks:
        return 0
    further = -tasks % capacity.slots
    return further if further * cost.call_us * ALONE_CALL_RATIO <= work_us else 0


def _tasks_max(work_us: int, capacity: Capacity) -> int:
    """The most tasks into which a cluster can afford to divide this much work."""
    tasks, slots = work_us / capacity.shortest_us, max(1, capacity.slots)
    if tasks >= TAIL_FACTOR * slots:
        return int(tasks)
    if capacity.has_backlog:
        return max(int(tasks), TAIL_FACTOR)
    # Each slot gets equally many, unless the leader would then take longer than the slots.
    rounds = round(TAIL_FACTOR * tasks / slots)
    return rounds * slots or min(slots, math.isqrt(work_us // LEADER_US))


def spread(size: int, queries: int, workers: int) -> int:
    """`size`, or less if a worker would get no task otherwise."""
    return min(size, -(-queries // max(1, workers)))


def least_queries(queries: int, numbers: int) -> int:
    """The size that leaves half of a job's unused task `numbers` for later cuts."""
    return -(-queries // max(1, numbers // 2))
