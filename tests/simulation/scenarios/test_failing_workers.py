# A worker that fails its tasks at once is free soonest: it must not draw in the tasks that the
# others could do.
from __future__ import annotations

import asyncio
from functools import partial

import pytest

from idunno.node.platform import Platform
from idunno.sandbox.host.memory_guard import RESERVE_MAX
from idunno.scheduler.core.dispatch.health import Exclusion
from tests.simulation.scenario import Cluster, make
from tests.simulation.world import World
from tests.support.seeds import cases
from tests.support.worker import assigned_models

PAUSE_MAX_MS = 40_000
"""Shorter than the product's, because the world has to wait for so long."""


def excluded(cluster: Cluster) -> list[Exclusion]:
    leader = cluster.world.leader()
    assert leader is not None
    assert leader.node is not None
    leading = leader.node.scheduler.leading()
    assert leading is not None
    return leading.dispatch.verdicts.excluded()


@pytest.mark.parametrize("bad", cases([2], [1]))
def test_workers_that_fail_every_task_lose_no_query_and_come_back_when_they_are_mended(bad: int, monkeypatch) -> None:
    monkeypatch.setattr("idunno.scheduler.core.dispatch.health.PAUSE_MAX_MS", PAUSE_MAX_MS)
    cluster = make(f"{bad} bad workers", 4, clients=1)

    async def story(world: World) -> None:
        await cluster.begin(jobs=False)
        client, leader = cluster.clients[0], await world.has_leader()
        for machine in world.machines:
            machine.cost.query_s = 0.5
        worst = [machine for machine in world.machines if machine is not leader][:bad]
        for machine in worst:
            machine.cost.refuses = True
        assert await client.inside(lambda: client.deploy("model"))

        await client.inside(lambda: client.run_job("model", 40, 1))
        [job] = cluster.promises.jobs.values()
        info = job.info
        assert info is not None
        assert (info.state, info.done, info.errors) == ("success", 40, 0), info.reason
        assert {one.node for one in excluded(cluster)} == {machine.id for machine in worst}
        assert all(0 < machine.counts["task refused"] <= 8 for machine in worst)

        for machine in worst:
            machine.cost.refuses = False
        await asyncio.sleep(PAUSE_MAX_MS / 1000)
        await client.inside(lambda: client.run_job("model", 40, 1))
        assert excluded(cluster) == []
        await cluster.end()

    cluster.world.run(story, limit_s=900)


def test_a_worker_unloads_a_model_rather_than_load_one_into_the_memory_that_its_guard_defends(monkeypatch) -> None:
    monkeypatch.setattr("tests.simulation.machine.Platform", partial(Platform, available_memory=lambda: RESERVE_MAX))
    cluster = make("short of memory", 1, clients=1)

    async def story(world: World) -> None:
        await cluster.begin(jobs=False)
        client, node = cluster.clients[0], (await world.has_leader()).node
        assert node is not None
        assert await client.inside(lambda: client.deploy("first"))
        assert await client.inside(lambda: client.deploy("second"))
        await asyncio.sleep(5)
        assert {model: state for model, _, state in assigned_models(node.agent)} == {
            "first": "asleep",
            "second": "ready",
        }
        await cluster.end()

    cluster.world.run(story)
