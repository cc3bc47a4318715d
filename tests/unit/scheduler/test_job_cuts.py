# Jobs whose tasks get another size while they run, and what is said of tasks that take long.
from __future__ import annotations

import asyncio
import random

import pytest

from idunno.scheduler.api.calls import EXPLAIN, OUTPUTS, Explain, JobRequest
from idunno.scheduler.core.common.messages import PLAN_DONE, Held, PlanDone
from tests.unit.scheduler.cluster import World, node_id
from tests.unit.scheduler.users import deployed, info, planned, submitted

pytestmark = pytest.mark.virtual_time

WORKERS = (2, 3, 4)


async def begin(world, queries, query_us, call_us=0, batch=0):
    world.lead(1)
    await deployed(world)
    await submitted(world, batch=batch)
    await world.at_leader(PLAN_DONE, PlanDone(node_id(2), "j1", queries, query_us=query_us, call_us=call_us), 2)


async def work(world, took_us, rng=None):
    """Returns the job's outputs. With `rng`, schedulers change, and workers report what they were
    told to drop."""
    held, turns = {worker: [] for worker in (*WORKERS, 5)}, rng or random.Random(0)
    while world.machine.ledger.job("j1").state == "running":
        worker = turns.choice(list(held))
        if rng and rng.random() < 0.03:
            world.lead(1)
        elif held[worker] and turns.random() < 0.5:
            lease = held[worker].pop(0)
            await world.finish(worker, lease, took_us=took_us(lease))
        else:
            held[worker] += (await world.poll(worker, *held[worker], free=2 - len(held[worker]))).leases
        for _ in range(turns.randrange(3)):
            await asyncio.sleep(0)
    outputs = (await world.call(OUTPUTS, JobRequest("j1"))).outputs
    queries = world.machine.ledger.job("j1").queries
    assert [0, *(one.last for one in outputs)] == [*(one.first for one in outputs), queries]
    assert world.machine.registry.rows_done("digits") == queries
    assert world.leader.service.leading().dispatch.leases == {}
    return outputs


def sizes(outputs):
    return [one.last - one.first for one in outputs]


async def test_tasks_grow_if_the_time_of_a_call_was_taken_for_that_of_a_query():
    async with World() as world:
        await begin(world, 100_000, query_us=30_000)
        outputs = await work(world, lambda lease: 30_000)
        assert sizes(outputs)[0] == 8
        assert len(outputs) < 200  # of 12,500
        assert (await info(world)).tasks.success == len(outputs)
        assert (await world.call(OUTPUTS, JobRequest("j1", first=outputs[-3].first))).outputs == outputs[-3:]


@pytest.mark.parametrize(("call_us", "tasks"), [(0, 80), (12_000, 43)])
async def test_the_only_job_of_a_table_model_gets_long_tasks_and_keeps_them(call_us, tasks):
    async with World() as world:
        await begin(world, 400_000, query_us=50, call_us=call_us)
        assert len(await work(world, lambda lease: call_us + 50 * (lease.last - lease.first))) <= tasks


async def test_tasks_shrink_if_later_queries_cost_more():
    async with World() as world:
        await begin(world, 8_000, query_us=1_000)
        outputs = await work(
            world, lambda lease: (lease.last - lease.first) * (1_000 if lease.first < 2_000 else 10_000)
        )
        assert (sizes(outputs)[0], sizes(outputs)[-1]) == (100, 25)
        said = " ".join(one.why for one in (await world.call(EXPLAIN, Explain("j1"))).decisions)
        assert "tasks of 25: those of 100 take about 1000 ms" in said


@pytest.mark.parametrize(
    ("plan", "took_us"),
    [
        ({"query_us": 1_000}, 600_000),  # a busy machine
        ({"query_us": 4_000, "call_us": 300_000}, 1_500_000),  # smaller tasks would be mostly calls
        ({"query_us": 1_000, "batch": 250}, 1_000),
    ],
)
async def test_otherwise_they_keep_their_size(plan, took_us):
    async with World() as world:
        await begin(world, 6_000, **plan)
        assert len(set(sizes(await work(world, lambda lease: took_us)))) == 1


async def test_each_query_is_answered_once_while_schedulers_change():
    cuts = 0
    for seed in range(6):
        async with World() as world:
            await begin(world, 3_000, query_us=30_000)
            await work(world, lambda lease: 30_000, random.Random(seed))
            cuts += len(world.machine.ledger.job("j1").cuts)
    assert cuts >= 6


async def test_a_job_says_which_of_its_last_tasks_take_long():
    async with World() as world:
        await begin(world, 2, query_us=1_000_000)
        await world.poll(2, free=2)
        assert (await info(world)).reason == ""
        await world.poll(2, Held("j1", 0, 0, computing_ms=12_000), Held("j1", 1, 0, queued_ms=11_000))
        assert (await info(world)).reason == "n2 has computed task 0 for 12 s; task 1 has waited at n2 for 11 s"


async def test_a_job_names_the_one_that_it_waits_behind():
    async with World() as world:
        await begin(world, 100, query_us=1_000_000)
        await planned(world, 1, "j2")
        await world.poll(2, free=64)
        assert (await info(world, "j2")).reason.startswith("it comes after job j1 of the same client; the only worker")
        assert "after" not in (await info(world)).reason
