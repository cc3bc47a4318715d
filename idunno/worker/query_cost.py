# idunno/worker/query_cost.py: what a query of a new model costs, found by answering the first ones
# of a job's input.
#
# Rule 1: the size of tasks follows from this cost, and the whole job keeps that size.
# Rule 2: the first run of a session may take a hundred times as long as the next ones, so it is
#         followed by a second try, unless it was very slow. Each further try has more queries,
#         until TIME_US have passed.
# Rule 3: a library in Python may take 50 ms for a call, however many queries it has. So its tries
#         go on for as long as more queries take little more time.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.coordinator.machine.records import Timing

TIME_US: Final = 10_000
SECOND: Final = 16
SLOW_US: Final = 20_000
"""A first query that takes longer decides alone."""
CALL_US_MAX: Final = 500_000
"""The same for a model of code, at its second try."""
MORE: Final = 8
"""Times as many queries, in each further try."""
QUERIES_MAX: Final = 4_096


async def measured(run: Callable[[int], Awaitable[Timing]], queries: int) -> Timing | None:
    """The time of the largest try. `run` answers so many queries. None: the first one cannot be
    answered, which says nothing about others."""
    timing, count, spent_us = None, min(1, queries), 0
    while count:
        try:
            timing = await run(count)
        except ModelFailed:
            return timing
        spent_us += timing.sum_us
        each_us = max(1, timing.sum_us // max(1, timing.count))
        if count == 1 and each_us < SLOW_US:
            more = min(queries, SECOND)
        else:
            more = min(queries, MORE * count, (TIME_US - spent_us) // each_us)
        count = more if more > count else 0
    return timing


async def measured_by_call(run: Callable[[int], Awaitable[Timing]], queries: int) -> Timing | None:
    """The same for a model of code."""
    timing, most = None, min(queries, QUERIES_MAX)
    if not queries:
        return None
    with suppress(ModelFailed):
        timing = await run(1)
        if CALL_US_MAX <= timing.sum_us < 4 * CALL_US_MAX:  # it may have imported something
            timing = await run(1)
        count, is_flat = 1, timing.sum_us < CALL_US_MAX
        while count < most and is_flat:
            before, count = timing, min(most, MORE * count)
            timing = await run(count)
            is_flat = timing.sum_us < max(2 * before.sum_us, TIME_US // MORE)
    return timing
