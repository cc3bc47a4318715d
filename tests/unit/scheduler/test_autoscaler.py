"""The scheduler hears of requests, places models by them, and counts them."""

from __future__ import annotations

import asyncio

import pytest

from idunno.coordinator.state_machine.schema import commands as c
from idunno.gateway.inference.core.demand import Meter
from idunno.scheduler.api.calls import EXPLAIN, RATES, TIMES, ByModel, Explain
from idunno.scheduler.core.common.messages import DEMAND, POLL, Demand, Demands, Kept, LoadedModel, Poll, PollResponse
from idunno.wire.calls import Empty
from tests.unit.scheduler.cluster import ROOT, World, node_id
from tests.unit.scheduler.users import deployed, planned, ready

pytestmark = pytest.mark.virtual_time

MB = 1_000_000
BUSY = Demand("digits", 1, [(10_000, 100)], waited_us=5_000_000, waiting=5, processes_max=4)
"""One process is not enough for this."""


async def poll(world: World, worker: int, kept: list[Kept] | None = None, *, free: int = 0) -> PollResponse:
    """Of a worker that has room for one model of 100 MB beside another that is half as large."""
    records = [one for one in world.machine.registry.all_versions() if node_id(worker) in {w.node for w in one.workers}]
    held = [(one.model, one.version) for one in records]
    loaded = [LoadedModel(*key, (50 if key[0] == "digits" else 120) * MB, 100, 1_000) for key in held]
    request = Poll(node_id(worker), 0, free, held, [], 0, 0.0, loaded, 150 * MB, 150 * MB, kept=kept or [])
    return await world.at_leader(POLL, request, worker)


async def seconds(world: World, count: int, demand: Demand | None = None) -> None:
    """All workers poll, and the gateway of n2 tells this each second."""
    for _ in range(count):
        for worker in range(2, 6):
            await poll(world, worker)
        if demand is not None:
            await world.at_leader(DEMAND, Demands(node_id(2), [demand]), 2)
        await asyncio.sleep(1)


def holders(world: World, model: str) -> list[int]:
    return sorted(int(worker.node, 16) for worker in world.machine.registry.get(model).workers)


def test_a_gateway_counts_what_was_computed_and_how_long_rows_waited() -> None:
    meter, key = Meter(), ("m", 1)
    meter.set_waiting(key, 4, 0.5)
    meter.add_computed(key, 3, 0.00012)
    meter.add_forwarded(key, 2)
    assert meter.take(1.0) == [Demand("m", 1, [(40, 3)], 2_000_000, 4, 2)]
    meter.set_waiting(key, 0, 1.25)
    assert meter.take(2.0) == [Demand("m", 1, [], 1_000_000)]
    assert meter.take(3.0) == []


async def test_a_model_whose_requests_wait_gets_more_processes_which_a_new_scheduler_leaves_it() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await seconds(world, 12, BUSY)
        kept = (await poll(world, 2)).keep
        assert kept == [Kept("digits", 1, 1)]  # its only slot
        await seconds(world, 4, BUSY)
        assert (await poll(world, 3)).keep == kept
        said = (await world.call(EXPLAIN, Explain("digits"))).decisions[0].why
        assert said.startswith("n3 keeps digits v1 loaded, processes: 1: on n2 requests wait 50 ms")
        world.lead(4)
        assert (await poll(world, 2, kept)).keep == kept


async def test_rates_and_times_count_requests_also_after_an_election() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await seconds(world, 5, BUSY)
        [row] = (await world.call(RATES, Empty())).models
        assert (row.rate, row.queries_done, row.waiting) == (50.0, 500, 5)
        await seconds(world, 11)
        world.lead(3)
        times = await world.call(TIMES, ByModel("digits"))
        assert (times.count, times.mean) == (500, 0.01)


async def test_a_worker_that_keeps_a_model_leaves_tasks_that_do_not_fit_beside_it_to_others_if_there_are_any() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world, workers_min=1)
        await deployed(world, "large")
        await seconds(world, 2)
        await planned(world, 100, model="large")
        [keeps] = [worker for worker in range(2, 6) if (await poll(world, worker)).keep]
        assert (await poll(world, keeps, free=1)).leases == []
        world.do(c.Configure("digits", 1, 0, 0, 1_000, 4, 0), ROOT)
        await seconds(world, 2)
        assert len((await poll(world, keeps, free=1)).leases) == 1


async def test_a_model_moves_from_a_shared_worker_to_an_idle_one_and_never_has_none() -> None:
    async with World() as world:
        world.lead(1)
        for model in ("digits", "large"):
            await deployed(world, model, workers=1)
        [shared], [other] = holders(world, "digits"), holders(world, "large")
        world.do(c.Assign("large", 1, node_id(shared), ""), world.node)
        world.do(c.Unassign("large", 1, node_id(other), ""), world.node)
        await ready(world, "large")
        await planned(world, 100_000, "j1")
        await planned(world, 100_000, "j2", model="large")
        await seconds(world, 12)
        assert len(holders(world, "digits")) == 2
        await ready(world)
        await seconds(world, 25)
        assert len(holders(world, "digits")) == 1
        assert holders(world, "digits") != holders(world, "large") == [shared]
