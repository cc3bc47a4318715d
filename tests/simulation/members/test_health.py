"""What one node knows is listed on all, whoever leads."""

import asyncio
from functools import partial

import pytest

from idunno.base.errors import ModelFailed
from idunno.coordinator.api import STATUS, Status
from tests.simulation.fakes import models
from tests.simulation.online import MODEL
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import lead, node_of
from tests.support.seeds import seeds


async def status_at(world, machine):
    return await world.inside(machine.name, partial(node_of(machine).local.call, STATUS, Status(), timeout_s=5))


def setups(status):
    return [(entry.node, entry.model) for entry in status.attention if entry.kind == "model-setup"]


@pytest.mark.parametrize("seed", seeds(2))
def test_no_node_passes_the_check_while_one_cannot_load_a_model(monkeypatch, seed):
    cluster, broken, load = make(seed, 3, clients=1, gateways=True), [], models.ServingRunner.load

    async def load_or_fail(runner, *arguments, **more):
        if any(runner._cost is machine.cost for machine in broken):
            raise ModelFailed("a library is gone")
        return await load(runner, *arguments, **more)

    monkeypatch.setattr(models.ServingRunner, "load", load_or_fail)

    async def story(world):
        await cluster.begin(jobs=False)
        client, victim = cluster.clients[0], await world.has_leader()
        assert await client.inside(partial(client.deploy, MODEL))
        broken.append(victim)
        await world.stop(victim.name)
        world.start(victim.name)
        for _ in range(60):
            await asyncio.sleep(0.25)
            for machine in world.machines:
                status = await status_at(world, machine)
                assert status.unsettled or setups(status)
        for leader in world.machines:  # a retry or a new leader closes nothing
            await lead(world, leader)
            for machine in world.machines * 10:
                assert setups(await status_at(world, machine)) == [(victim.name, MODEL)]
                await asyncio.sleep(1)
        broken.clear()
        await asyncio.sleep(65)
        for machine in world.machines:
            status = await status_at(world, machine)
            assert (status.healthy, status.attention, status.unsettled) == (True, [], [])

    cluster.world.run(story)


def test_the_leader_lists_a_follower_that_has_left_consensus():
    async def story(world):
        world.start()
        leader = await world.has_leader()
        follower = next(machine for machine in world.machines if machine is not leader)
        await asyncio.sleep(5)

        async def refuse():
            node_of(follower).driver.refuse("its state differs")

        await world.inside(follower.name, refuse)
        await asyncio.sleep(5)
        assert [(one.kind, one.node) for one in (await status_at(world, leader)).attention] == [
            ("consensus", follower.name)
        ]

    make("refused", 3, clients=0).world.run(story)
