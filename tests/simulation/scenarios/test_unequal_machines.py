"""Models stay on the nodes that have what they require, through elections and restarts."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from idunno.models.hosted.devices import Device, Gpu
from idunno.models.hosted.needs import StatedNeeds
from idunno.scheduler.api.calls import EXPLAIN, Explain
from tests.simulation.scenario import Cluster, make
from tests.simulation.scenarios.support import lead, node_of
from tests.simulation.world import World
from tests.support.worker import assigned_models

SSD, ON_GPU = StatedNeeds(("ssd",)), StatedNeeds(device="gpu")


def hosts(world: World, model: str) -> list[str]:
    running = (machine for machine in world.machines if machine.running and machine.node)
    return [
        machine.name for machine in running if any(row[0] == model for row in assigned_models(node_of(machine).agent))
    ]


async def deploy(cluster: Cluster, model: str, **options: object) -> bool:
    return await cluster.clients[0].inside(lambda: cluster.clients[0].deploy(model, **options))


async def explain(cluster: Cluster, what: str) -> str:
    client = cluster.clients[0]
    return (await client.inside(lambda: client.session.call(EXPLAIN, Explain(what), timeout_s=10))).waits_for


def test_a_job_follows_its_label_from_the_scheduler_to_another_node() -> None:
    cluster = make("labels", 5, clients=1)

    async def story(world: World) -> None:
        first, second = world.machines[:2]
        first.config = replace(first.config, labels="ssd", scheduler_works="never")
        first.cost.query_s = 0.5
        await cluster.begin(jobs=False)
        await lead(world, first)
        assert not await deploy(cluster, "model", needs=StatedNeeds(("hdd",)))
        assert await deploy(cluster, "model", needs=SSD)
        assert await deploy(cluster, "model")  # it inherits
        assert hosts(world, "model") == [first.name]

        running = cluster.clients[0].inside(partial(cluster.clients[0].run_job, "model", 40, 2))
        await asyncio.sleep(3)
        [job] = cluster.promises.jobs
        world.kill(first.name)
        await asyncio.sleep(12)
        assert f"every such node is away; start {first.name}" in await explain(cluster, job)

        first.config = replace(first.config, labels="")
        world.start(first.name)
        for _ in range(500):
            await asyncio.sleep(0.01)
            assert not first.started or not hosts(world, "model")
        assert "none has ssd" in await explain(cluster, "model")

        await world.stop(second.name)
        second.config = replace(second.config, labels="ssd")
        world.start(second.name)
        await running
        assert hosts(world, "model") == [second.name]
        await cluster.end()
        assert cluster.promises.jobs[job].info.done == 40

    cluster.world.run(story)


def test_three_models_take_turns_on_two_gpus_that_hold_one_each() -> None:
    cluster = make("gpus", 2, clients=1)

    async def story(world: World) -> None:
        large, small = world.machines
        large.gpus = tuple(Gpu(Device(f"vulkan:{number}", "card", "vulkan", 900 * 10**6)) for number in range(2))
        small.gpus = (Gpu(Device("vulkan:0", "card", "vulkan", 100 * 10**6)),)
        large.cost.query_s = 0.1
        await cluster.begin(jobs=False)
        client = cluster.clients[0]
        for model in "abc":
            assert await deploy(cluster, model, needs=ON_GPU)
            assert hosts(world, model) == [large.name]
        assert not await deploy(cluster, "a", is_unattended=True)

        jobs = asyncio.gather(*(client.inside(partial(client.run_job, model, 100, 5)) for model in "abc"))
        loaded, reasons = set(), set()
        while not jobs.done():
            await asyncio.sleep(0.5)
            loaded.add(sum(state == "ready" for _, _, state in assigned_models(node_of(large).agent)))
            reasons.update([await explain(cluster, model) for model in "abc"])
        assert max(loaded) == 2
        assert any("another GPU would help" in reason for reason in reasons)
        await cluster.end()
        assert [story.info.done for story in cluster.promises.jobs.values()] == [100] * 3

    cluster.world.run(story)
