# What the tasks of a model cost, and the size that follows for those of its next job.
from __future__ import annotations

import random

import pytest

from idunno.base.errors import ModelFailed
from idunno.base.latency import Timing
from idunno.scheduler.core.dispatch.task_size import Cost, best_queries
from idunno.worker.hosting.query_cost import QueryCost


class Model:
    """`slower`: returns by how much the machine slows the try with that number down."""

    def __init__(self, call_us, each_us, slower=lambda number: 1):
        self.call_us, self.each_us, self.slower = call_us, each_us, slower
        self.cost, self.tried = QueryCost(), []

    def timing(self, queries):
        return Timing(queries, int((self.call_us + queries * self.each_us) * self.slower(len(self.tried))))

    async def run(self, queries):
        self.tried.append(queries)
        return self.timing(queries)

    async def size(self, queries=100_000):
        await self.cost.measure(self.run, queries)
        return best_queries(self.cost.estimate)


@pytest.mark.parametrize(
    ("call_us", "each_us", "queries", "tries"),
    [
        (500, 2, 100_000, [1, 16, 128, 1_024, 3_082]),
        (500, 2, 50, [1, 16, 50]),
        (500, 900, 9_999, [1, 16]),
        (0, 100_000, 9_999, [1, 2]),
        (0, 5_000_000, 9_999, [1]),
        (30_000, 0, 9_999, [1, 4, 32, 256, 2_048, 4_096, 1]),
        (500, 2, 0, []),
    ],
)
async def test_tries_grow_while_they_are_quick_or_mostly_a_call(call_us, each_us, queries, tries):
    model = Model(call_us, each_us)
    await model.size(queries)
    await model.size(queries)  # it is known now
    assert model.tried == tries


@pytest.mark.parametrize(("good", "found"), [(0, Cost()), (16, Cost(10))])
async def test_queries_that_cannot_be_answered_say_nothing(good, found):
    async def run(count):
        if count > good:
            raise ModelFailed("bad")
        return Timing(count, 10 * count)

    cost = QueryCost()
    await cost.measure(run, 500)
    assert cost.estimate == found


@pytest.mark.parametrize(("call_us", "each_us"), [(30_000, 0), (30_000, 100), (300_000, 1_000), (800_000, 10_000)])
async def test_the_time_of_a_call_is_not_taken_for_that_of_a_query(call_us, each_us):
    size = await Model(call_us, each_us).size()
    assert size >= 4_096 or (2 * call_us <= size * each_us <= 5 * call_us)


async def test_nor_on_a_busy_machine():
    rng = random.Random(1)
    sizes = sorted([await Model(30_000, 0, lambda _: rng.choice((1, 1, 1.2, 2.5))).size() for _ in range(100)])
    assert sizes[0] >= 1_000


async def test_nor_before_or_after_jobs_of_one_query():
    model = Model(30_000, 0)
    for _ in range(2):
        await model.size(1)
        for _ in range(30):
            model.cost.record(model.timing(1))
        assert await model.size() >= 4_096


async def test_a_slow_first_run_is_not_taken_for_the_time_of_a_call():
    assert await Model(0, 250_000, lambda number: 2 if number == 1 else 1).size() == 1
