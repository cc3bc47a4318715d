# What a query costs, before any task is made.
from __future__ import annotations

import pytest

from idunno.base.errors import ModelFailed
from idunno.coordinator.machine.records import Timing
from idunno.worker.query_cost import TIME_US, measured, measured_by_call


@pytest.mark.parametrize(
    ("each_us", "queries", "tries"),
    [
        (2, 100_000, [1, 16, 128, 1_024, 2_831]),
        (2, 50, [1, 16, 50]),
        (900, 9_999, [1, 16]),
        (100_000, 9_999, [1]),
        (2, 0, []),
    ],
)
async def test_it_is_found_in_few_milliseconds_or_with_one_query(each_us: int, queries: int, tries: list[int]) -> None:
    tried = []

    async def run(count: int) -> Timing:
        tried.append(count)
        return Timing(count, count * each_us + 500)  # each run has a cost of its own

    timing = await measured(run, queries)
    assert tried == tries
    assert (timing is None) == (not tries)
    if len(tries) > 1:
        assert sum(tries) * each_us < 2 * TIME_US


@pytest.mark.parametrize(("good", "found"), [(0, None), (16, Timing(16, 160))])
async def test_queries_that_cannot_be_answered_say_nothing(good: int, found: Timing | None) -> None:
    async def run(count: int) -> Timing:
        if count > good:
            raise ModelFailed("bad")
        return Timing(count, 10 * count)

    assert await measured(run, 500) == found


@pytest.mark.parametrize(
    ("call_us", "each_us", "tries"),
    [(50_000, 100, [1, 8, 64, 512]), (0, 30_000, [1, 8]), (0, 600_000, [1, 1]), (0, 5_000_000, [1])],
)
async def test_a_call_that_is_slow_for_any_number_of_queries_is_not_the_cost_of_one(call_us, each_us, tries):
    asked = []

    async def run(queries):
        asked.append(queries)
        return Timing(count=queries, sum_us=call_us + queries * each_us)

    timing = await measured_by_call(run, 512)
    assert (asked, timing.count) == (tries, tries[-1])
