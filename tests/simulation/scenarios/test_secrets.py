"""The key for secrets survives what the log does, and a new value fails no request or task."""

import asyncio
from functools import partial

import pytest

from idunno.base.errors import ModelFailed, PermissionDenied
from idunno.features.secrets.api import RESTARTS, SET_SECRET, AskRestarts, PutSecret
from idunno.features.secrets.core.sealing import KEY_FILE, unseal
from idunno.features.secrets.service.key_ring import EXCHANGE_KEYS, KeyFile
from idunno.models.hosted.access import Access
from idunno.wire.calls import Actor, Role
from idunno.worker.hosting.loads import ModelLoader
from tests.simulation.fakes import models
from tests.simulation.joining import grow
from tests.simulation.online import MODEL, OnlineChecks, OnlineUser
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of
from tests.support.seeds import seeds

ROOT = Actor("root@local", Role.ADMIN)
TOKEN = Access(("TOKEN",))


async def set_at(world, machine, name):
    call = partial(node_of(machine).local.call, SET_SECRET, PutSecret(name, "value", name), timeout_s=30, actor=ROOT)
    await world.inside(machine.name, call)


async def readable_alone(world, machine):
    """The names of the secrets that the node decrypts without any other."""

    async def read():
        node, names = node_of(machine), []
        for one in node.machine.secrets.records():
            if key := await node.secret_keys.key_of(one.sealed):
                names += unseal(key, one.owner, one.name, one.sealed)
        return sorted(names)

    heal = world.partition([machine.name], [one.name for one in world.machines if one is not machine])
    names = await world.inside(machine.name, read)
    heal()
    return names


@pytest.mark.parametrize("seed", seeds(2))
def test_the_key_is_synced_when_all_nodes_lose_power_and_three_of_five_their_copies(seed):
    async def story(world):
        world.start()
        leader = await world.has_leader()
        asked, third, *_ = (machine for machine in world.machines if machine is not leader)
        await set_at(world, asked, "A")
        world.lose_power(*(machine.name for machine in world.machines))
        for machine in (leader, asked, third):
            machine.disk.put(KEY_FILE, b"damaged")
        world.start()
        await asyncio.sleep(15)
        assert await readable_alone(world, asked) == ["A"]

    make(seed, 5, clients=0).world.run(story)


@pytest.mark.parametrize("seed", seeds(2))
def test_first_secrets_at_once_and_without_a_leader_reach_nodes_that_return_or_join(seed):
    async def story(world):
        world.start()
        leader = await world.has_leader()
        await world.add_admin()
        await asyncio.sleep(2)
        world.kill(leader.name)
        others = [machine for machine in world.machines if machine is not leader]
        await asyncio.gather(*map(partial(set_at, world), others, "ABC", strict=False))
        world.start(leader.name)
        newcomer = await grow(world)
        for machine in (newcomer, leader, others[0]):
            await asyncio.sleep(10)
            assert await readable_alone(world, machine) == ["A", "B", "C"]

    make(seed, 4, clients=0).world.run(story)


@pytest.mark.parametrize("has_room", [True, False])
def test_one_worker_serves_through_good_and_bad_values(monkeypatch, has_room):
    cluster, refused, processes = make("restarts", 1, clients=1, gateways=True), {"bad"}, {}
    client, machine, load = cluster.clients[0], cluster.world.machines[0], models.ServingRunner.load
    if not has_room:
        monkeypatch.setattr(ModelLoader, "try_reserve", lambda *_: False)

    async def load_with_secret(runner, request, *args, **more):
        if request.secrets["TOKEN"] in refused:
            raise ModelFailed("the password is refused")
        processes[runner] = request.secrets["TOKEN"]
        return await load(runner, request, *args, **more)

    monkeypatch.setattr(models.ServingRunner, "load", load_with_secret)
    user = OnlineUser(client, OnlineChecks(cluster.world))

    def call(method, request):
        return client.inside(lambda: client.session.call(method, request, timeout_s=20))

    async def values_after(value=""):
        if value:
            await call(SET_SECRET, PutSecret("TOKEN", value, value))
        for _ in range(60):
            assert await client.inside(user.predict), cluster.world.last_lines()
            await asyncio.sleep(0.1)
        return {value for runner, value in processes.items() if runner.alive}

    async def story(world):
        machine.cost.load_s, machine.cost.query_s = 2.0, 0.05
        await cluster.begin(jobs=False)
        await call(SET_SECRET, PutSecret("TOKEN", "one", "one"))
        with pytest.raises(PermissionDenied):
            await call(EXCHANGE_KEYS, KeyFile(b""))
        assert not await client.inside(partial(client.deploy, MODEL, access=TOKEN, is_unattended=True))
        assert await client.inside(partial(client.deploy, MODEL, access=TOKEN))
        job = client.inside(partial(client.run_job, MODEL, 1_000, 10))
        assert await values_after("two") == {"two"}
        assert await values_after("bad") == {"two"}
        assert (await call(RESTARTS, AskRestarts("TOKEN"))).failed
        await job
        assert [one.info.done for one in cluster.promises.jobs.values()] == [1_000]
        machine.kill_model()
        await asyncio.sleep(10)
        assert await values_after() == {"two"}
        refused.clear()
        await asyncio.sleep(100)
        assert await values_after("" if has_room else "three") == {"bad" if has_room else "three"}

    cluster.world.run(story)
