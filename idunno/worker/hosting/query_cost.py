# What the tasks of a model cost on this worker: a time for each call,
# and one for each query.
#
# Rule 1: before a job is cut into tasks, its first queries are answered in tries of growing size. A
#         library in Python may take 50 ms for a call, however many queries it has. So the tries go
#         on for TIME_US, and until the queries take clearly longer than the call.
# Rule 2: the first run of a session may take a hundred times as long as the next ones, and a busy
#         machine only ever adds time. So the cost of a call goes by the quickest try, and a try
#         that takes three times as long does not yet show that queries cost anything.
# Rule 3: afterwards the cost of queries follows the tasks. That of a call stays.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.latency import Timing
from idunno.scheduler.core.dispatch.task_size import CALL_QUERIES, TASK_US, Cost

TIME_US: Final = 10_000
TIME_US_MAX: Final = 2_000_000
"""No try begins after this: the job waits meanwhile."""
SECOND_MAX: Final = 16
SECOND_US: Final = 125_000
"""The second try has as many queries as would take so long at the cost of the first, and at least
two."""
MORE: Final = 8
"""Times as many queries, in each further try."""
KEPT: Final = 0.8
"""What an older task still counts when the next one is measured: the last five make up two thirds
of the cost."""


class QueryCost:
    def __init__(self) -> None:
        self._call_us = 0
        self._tasks = self._queries = self._us = 0.0  # the last tasks, their queries and their time
        self._could_try = 0  # the queries that the largest input so far had for tries

    @property
    def query_us(self) -> int:
        """The time of the last tasks for each of their queries; 0: not measured yet."""
        return max(1, round(self._us / self._queries)) if self._queries else 0

    @property
    def now(self) -> Cost:
        if not self._queries:
            return Cost()
        return Cost.of_task(self._queries / self._tasks, self._us / self._tasks, self._call_us)

    def task_us(self, queries: int) -> int:
        """How long a task of so many queries is expected to take; 0: not known."""
        return max(self._call_us, self.query_us * queries) if queries else 0

    def timed(self, timing: Timing) -> None:
        """A task has taken so long."""
        if timing.sum_us < 2 * self._call_us and timing.count * self._tasks < self._queries:
            return  # a small task that was mostly a call says nothing about queries
        self._tasks = self._tasks * KEPT + 1
        self._queries = self._queries * KEPT + timing.count
        self._us = self._us * KEPT + timing.sum_us

    async def measure(self, run: Callable[[int], Awaitable[Timing]], queries: int) -> None:
        """Make tries with an input of so many queries, unless an earlier input has shown as much.
        `run` answers the first ones."""
        most = min(queries, CALL_QUERIES)
        if most <= MORE * self._could_try:
            return
        tries: dict[int, int] = {}  # queries -> time
        with suppress(ModelFailed):  # queries that cannot be answered say nothing about others
            count = 1
            while count:
                tries[count] = (await run(count)).sum_us
                count = _next_try(tries, most)
            if _call_us(tries) > TIME_US:  # or the first try has only been slow because it was the first
                tries[1] = min(tries[1], (await run(1)).sum_us)
            self._could_try = most
        if tries:
            self._call_us, largest = _call_us(tries), max(tries)
            self._tasks, self._queries, self._us = 1.0, largest, tries[largest]


def _call_us(tries: dict[int, int]) -> int:
    """Where the line through the quickest and the largest try has no queries."""
    few, many = min(tries, key=tries.__getitem__), max(tries)
    if few == many:
        return tries[few] if len(tries) > 1 else 0
    return max(0, (many * tries[few] - few * tries[many]) // (many - few))


def _next_try(tries: dict[int, int], most: int) -> int:
    """Its number of queries; 0: there is none."""
    count, spent_us = max(tries), sum(tries.values())
    if spent_us >= TIME_US_MAX:
        return 0
    if count == 1:
        more = min(SECOND_MAX, max(2, SECOND_US // max(1, spent_us)))
    else:
        cost = Cost.of_task(count, tries[count], _call_us(tries))
        may_take_us = max(TIME_US - (spent_us - tries[1]), 2 * cost.call_us, min(MORE * min(tries.values()), TASK_US))
        more = min(MORE * count, may_take_us // cost.query_us)
    more = min(most, more)
    return more if more >= 2 * count else 0
