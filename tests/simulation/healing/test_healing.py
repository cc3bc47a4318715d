"""A node knows what it cannot set up, models recover alone, and a restart fails no request."""

import asyncio
from functools import partial

import pytest

from idunno.base.errors import ModelFailed, PermissionDenied
from idunno.scheduler.api.calls import EXPLAIN, ByModel, Explain
from idunno.scheduler.api.setup import RESTART
from idunno.scheduler.core.placement.failed_setups import FailedSetups
from idunno.wire.calls import Actor, Role
from idunno.worker.core.model_memory import ModelMemory
from tests.simulation.fakes import models
from tests.simulation.online import MODEL, OnlineChecks, OnlineUser
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of
from tests.support.seeds import seeds

KEY = MODEL, 1


class Site:
    """A cluster with one model, whose loads fail on the machines in `broken`."""

    def __init__(self, monkeypatch, seed, nodes=3):
        self.cluster = make(seed, nodes, clients=1, gateways=True)
        self.world, self.client = self.cluster.world, self.cluster.clients[0]
        self.user = OnlineUser(self.client, OnlineChecks(self.world))
        self.broken, self.runners, load = [], [], models.ServingRunner.load

        async def load_unless_broken(runner, request, role, **more):
            self.runners.append(runner)
            if any(machine.cost is runner._cost for machine in self.broken):
                raise ModelFailed("a library is gone")
            return await (models.SimRunner.load if role.is_private else load)(runner, request, role, **more)

        monkeypatch.setattr(models.ServingRunner, "load", load_unless_broken)

    async def deploy(self, **options):
        await self.cluster.begin(jobs=False)
        is_deployed = await self.client.inside(partial(self.client.deploy, MODEL, **options))
        await asyncio.sleep(5)
        return is_deployed

    def call(self, method, request):
        return self.client.inside(lambda: self.client.session.call(method, request, timeout_s=60))

    def record(self):
        return node_of(self.world.leader()).machine.registry.get(MODEL)

    def processes(self):
        return {runner for runner in self.runners if runner.alive}

    async def reboot(self, machine, away_s=0):
        await self.world.stop(machine.name)
        await asyncio.sleep(away_s)
        self.world.start(machine.name)
        await self.world.until(lambda: machine.node and node_of(machine).proofs.unproved() == [], "the proofs")

    async def serving(self, work):
        """The result of `work`, during which every request must succeed."""
        task = asyncio.ensure_future(work)
        while not task.done():
            assert await self.client.inside(self.user.predict), self.world.last_lines()
            await asyncio.sleep(0.2)
        return task.result()


def failures(machine):
    return node_of(machine).proofs.failures()


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize(("workers", "held", "away_s"), [(0, True, 0), (2, True, 0), (2, True, 20), (1, False, 0)])
@pytest.mark.sampled_in_ci
def test_a_restarted_node_knows_what_it_cannot_load_until_it_can(monkeypatch, seed, workers, held, away_s):
    site = Site(monkeypatch, seed)

    async def story(world):
        assert await site.deploy(workers=workers)
        holders = {worker.node for worker in site.record().workers}
        machine = next(one for one in world.machines if (node_of(one).me in holders) == held)
        site.broken = [machine]
        await site.serving(site.reboot(machine, away_s))
        first = failures(machine)[KEY]
        assert "library" in first.error
        for _ in range(100):
            await site.serving(asyncio.sleep(0.5))
            assert failures(machine)[KEY].since_ms == first.since_ms
        site.broken = []
        await site.serving(world.until(lambda: not failures(machine), "the recovery", 60))
        await site.serving(asyncio.sleep(5))
        assert [worker.state for worker in site.record().workers] == ["ready"] * (workers or 3)

    site.world.run(story)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize(("nodes", "workers"), [(3, 1), (5, 0)])
def test_a_sound_rolling_restart_records_no_failure(monkeypatch, seed, nodes, workers):
    site = Site(monkeypatch, seed, nodes)

    async def story(world):
        assert await site.deploy(workers=workers)
        for machine in world.machines:
            await site.serving(site.reboot(machine))
            assert not any(map(failures, world.machines))

    site.world.run(story)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("cure", ["new leader", "leader without retries", "restart"])
@pytest.mark.sampled_in_ci
def test_a_version_that_has_failed_everywhere_serves_again(monkeypatch, seed, cure):
    site = Site(monkeypatch, seed)
    if cure == "leader without retries":
        monkeypatch.setattr(FailedSetups, "due", lambda *_: {})

    async def story(world):
        assert await site.deploy()
        site.broken = world.machines
        for machine in world.machines:
            await site.reboot(machine)
        await world.until(lambda: site.record().state == "failed", "the failure")
        site.runners.clear()
        for _ in range(1500):
            await asyncio.sleep(0.1)
            assert site.record().state == "failed"
        assert 6 <= len(site.runners) <= 21
        with pytest.raises(ModelFailed, match="library"):
            await site.call(RESTART, ByModel(MODEL))
        site.broken = []
        if cure == "new leader":
            world.kill(world.leader().name)
        if cure == "restart":
            await site.call(RESTART, ByModel(MODEL))
        else:
            await world.until(lambda: world.leader() and site.record().state == "deployed", "the recovery", 60)
        await site.serving(asyncio.sleep(1))

    site.world.run(story)


def test_a_node_without_room_for_another_workers_model_neither_loads_it_nor_fails(monkeypatch):
    site = Site(monkeypatch, "small")

    async def story(world):
        assert await site.deploy(workers=1)
        small = next(one for one in world.machines if node_of(one).me != site.record().workers[0].node)
        monkeypatch.setattr(ModelMemory, "fits", lambda *_: False)
        site.runners.clear()
        await site.reboot(small)
        assert not site.runners
        assert not failures(small)

    site.world.run(story)


def test_a_version_that_never_served_stays_failed(monkeypatch):
    site = Site(monkeypatch, "never", 1)

    async def story(world):
        site.broken = world.machines
        assert not await site.deploy()
        site.broken = []
        await asyncio.sleep(120)
        assert site.record().state == "failed"
        assert not failures(world.machines[0])

    site.world.run(story)


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_restart_replaces_only_the_processes_whose_successors_load(monkeypatch, seed, nodes):
    site = Site(monkeypatch, seed, nodes)

    async def story(world):
        assert await site.deploy()
        old, first = site.processes(), world.machines[0]
        stranger = partial(node_of(first).local.call, RESTART, ByModel(MODEL), actor=Actor("eve", Role.USER))
        with pytest.raises(PermissionDenied):
            await world.inside(first.name, partial(stranger, timeout_s=5))
        site.broken = world.machines
        with pytest.raises(ModelFailed, match="keep serving"):
            await site.serving(site.call(RESTART, ByModel(MODEL)))
        assert site.processes() == old
        site.broken = []
        assert len((await site.serving(site.call(RESTART, ByModel(MODEL)))).nodes) == nodes
        assert site.processes().isdisjoint(old)
        await asyncio.sleep(11)
        assert (await site.call(EXPLAIN, Explain(MODEL))).restarts == 0

    site.world.run(story)
