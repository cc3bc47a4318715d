"""Requests through all nodes wake a sleeping model once, and wait for it."""

import asyncio
from functools import partial

import pytest

from idunno.base.errors import ModelFailed, NotReady
from idunno.client.serving.predictions import Predictions
from idunno.features.config.api import SET_CONFIG, ChangeConfig
from idunno.models.hosted.config import ModelConfig
from tests.simulation.fakes import models
from tests.simulation.online import MODEL
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of
from tests.support.seeds import seeds

LOAD_S = 60.0


class Site:
    """Three nodes that hold a model. `loads` gets the machine of each load after `fall_asleep`."""

    def __init__(self, monkeypatch, seed):
        self.cluster = make(seed, 3, clients=1, gateways=True)
        self.world, self.client = self.cluster.world, self.cluster.clients[0]
        self.loads, self.is_broken, load = [], False, models.ServingRunner.load

        async def counted_load(runner, request, role, **more):
            self.loads += [machine for machine in self.world.machines if machine.cost is runner._cost]
            if self.is_broken:
                raise ModelFailed("a library is gone")
            return await load(runner, request, role, **more)

        monkeypatch.setattr(models.ServingRunner, "load", counted_load)

    async def fall_asleep(self):
        await self.cluster.begin(jobs=False)
        assert await self.client.inside(partial(self.client.deploy, MODEL))
        change = ChangeConfig(MODEL, ModelConfig(sleep_after=10), "1" * 32)
        await self.client.inside(lambda: self.client.session.call(SET_CONFIG, change, timeout_s=60))
        await asyncio.sleep(15)
        for machine in self.world.machines:
            machine.unload_models()
            machine.cost.load_s = LOAD_S
        await asyncio.sleep(2)
        self.loads.clear()

    def predict(self, machine, row):
        """With the default timeout."""
        node = node_of(machine)
        predictions = Predictions(node.peers.to(node.me), self.client.files, None)
        return asyncio.ensure_future(self.world.inside(machine.name, partial(predictions.predict, MODEL, [row])))


@pytest.mark.parametrize("seed", seeds(1))
def test_a_hundred_requests_through_three_nodes_wait_for_one_load(monkeypatch, seed):
    site = Site(monkeypatch, seed)

    async def story(world):
        await site.fall_asleep()
        await asyncio.gather(*(site.predict(world.machines[row % 3], row) for row in range(100)))
        assert len(site.loads) == 1

    site.world.run(story)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("fault", ["kill", "lose_power"])
@pytest.mark.sampled_in_ci
def test_one_other_holder_takes_over_from_a_node_that_fails_during_the_load(monkeypatch, seed, fault):
    site = Site(monkeypatch, seed)

    async def story(world):
        await site.fall_asleep()
        requests = {row: site.predict(world.machines[row % 3], row) for row in range(6)}
        await asyncio.sleep(LOAD_S / 2)
        (first,), failed_at = site.loads, world.scheduler.now
        lost = [requests.pop(row) for row in list(requests) if world.machines[row % 3] is first]
        getattr(world, fault)(first.name)
        await asyncio.gather(*requests.values())
        await asyncio.gather(*lost, return_exceptions=True)
        assert len(site.loads) == 2
        assert world.scheduler.now - failed_at < 1.5 * LOAD_S

    site.world.run(story)


@pytest.mark.parametrize("seed", seeds(1))
def test_a_load_that_fails_ends_the_wait_with_its_error(monkeypatch, seed):
    site = Site(monkeypatch, seed)

    async def story(world):
        await site.fall_asleep()
        site.is_broken, began = True, world.scheduler.now
        with pytest.raises(NotReady, match="a library is gone"):
            await site.predict(world.machines[0], 0)
        assert world.scheduler.now - began < 10

    site.world.run(story)
