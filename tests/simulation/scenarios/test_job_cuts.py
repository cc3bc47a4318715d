# A long job whose queries get cheaper and cheaper is cut anew twice, and each time its
# scheduler dies or freezes.
from __future__ import annotations

import asyncio
import random

import pytest

from tests.simulation.scenario import make
from tests.simulation.world import World
from tests.support.seeds import cases

QUERIES = 2_500


@pytest.mark.parametrize("seed", cases([0], range(1, 20)))
def test_each_query_is_answered_once_and_in_order(seed: int) -> None:
    cluster, rng = make(f"cuts {seed}", 3, clients=1), random.Random(seed)

    async def story(world: World) -> None:
        await cluster.begin(jobs=False)
        for machine in world.machines:  # noisy probes can look like a cost per call, and large tasks need no second cut
            machine.cost.noise = 0.0
        client = cluster.clients[0]
        assert await client.inside(lambda: client.deploy("model"))
        running = asyncio.ensure_future(client.inside(lambda: client.run_job("model", QUERIES, 0)))
        await world.until(lambda: cluster.promises.jobs, "the job is submitted")
        [job] = cluster.promises.jobs
        for cuts, query_s in enumerate((0.022, 0.001)):  # the first cut may come at the default cost, 0.01
            leader = await world.has_leader()
            ledger = leader.node.coordinator.machine.ledger
            await world.until(lambda ledger=ledger: ledger.job(job).state == "running", "the job is planned")
            for machine in world.machines:
                machine.cost.query_s, machine.cost.noise = query_s, 0.2
            await world.until(lambda ledger=ledger, cuts=cuts: len(ledger.job(job).cuts) > cuts, "the job is cut", 60)
            assert cluster.faults.strike(rng.choice(["kill", "power", "freeze"]), leader.name)
            await asyncio.sleep(3.0)
            cluster.faults.end_all()
            await world.until(cluster.one, "one cluster")
        await running
        assert cluster.promises.jobs[job].info.state == "success"
        await cluster.end()

    cluster.world.run(story, limit_s=900)
