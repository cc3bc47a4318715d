# idunno/scheduler/core/task_size.py: how many queries make a task.
from __future__ import annotations

from typing import Final

TASK_US: Final = 250_000
"""A task should take about a quarter of a second. Then handing it out takes 0.4 % of it (1 ms). A
lost worker loses no more than that, and another model waits no longer than that for its turn."""
CHEAP_QUERIES: Final = 256
CHEAP_US: Final = 100_000
"""A task with more than CHEAP_QUERIES takes only so long. Shares are counted in queries, so a large
task would put its model seconds ahead of one with dearer queries."""
SHARE_US: Final = 25_000
"""A job that is less than a task for each worker is shared among those that have the model loaded,
in tasks that take at least this. Shorter ones would cost more to hand out and store than they
save."""
QUERIES_UNMEASURED: Final = 32
"""The size before the first measurement: less than half a second for models that take up to 15 ms a
query, and a start for slower ones."""
QUERIES_MAX: Final = 65_536
"""This limits a task's output."""


def task_queries(given: int, queries: int, query_us: float, workers: int) -> int:
    """The number of queries in each task of a job of `queries`, at most QUERIES_MAX.

    `given`: the batch size that a user has chosen, or 0. `query_us`: the measured cost of a query,
    or 0. `workers`: those that can begin at once.
    """
    if given:
        return min(QUERIES_MAX, given)
    if not query_us:
        return QUERIES_UNMEASURED
    size = max(min(TASK_US / query_us, CHEAP_QUERIES), CHEAP_US / query_us)
    tasks = max(1, -(-queries // max(1, min(QUERIES_MAX, int(size)))))
    if tasks < workers:
        tasks = max(tasks, min(workers, int(queries * query_us / SHARE_US)))
    return max(1, -(-queries // tasks))
