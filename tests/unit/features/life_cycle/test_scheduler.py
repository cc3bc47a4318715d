"""The scheduler keeps and wakes a version that may sleep only for real work, and says that it
sleeps."""

from __future__ import annotations

import asyncio

import pytest

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.models.hosted.config import ModelConfig
from idunno.scheduler.api.calls import DEPLOY, GET_MODEL, MODELS, DeployModel, FileVersion, GetModel, ListModels
from idunno.scheduler.core.common.messages import (
    DEMAND,
    POLL,
    WORKER_REPORT,
    Demand,
    Demands,
    Held,
    Kept,
    LoadedModel,
    Poll,
    Sleeper,
    WorkerReport,
)
from idunno.scheduler.core.dispatch.sleepers import OBSTACLE_MAX, Sleepers
from idunno.scheduler.state.on_call import ModelsOnCall
from tests.support.state_machine import user
from tests.unit.scheduler.cluster import ANN, ROOT, World, node_id
from tests.unit.scheduler.users import deployed, planned

pytestmark = pytest.mark.virtual_time

MB = 1_000_000
LOAD_S = 20
WORKERS = (2, 3, 4, 5)
BUSY = Demand("digits", 1, [(10_000, 100)], waited_us=5_000_000, waiting=5, processes_max=4)
WAITING = Demand("digits", 1, waited_us=5_000_000, waiting=5, passed=1)


class Night:
    """Four workers of a model that loads slowly, all asleep at first."""

    def __init__(self, world):
        self.world, self.states = world, dict.fromkeys(WORKERS, "asleep")
        self.version, self.wake_ms, self.obstacle = 1, LOAD_S * 1000, ""

    async def poll(self, worker, *held, free=0, boot=0):
        key, state = ("digits", self.version), self.states[worker]
        loaded = [LoadedModel(*key, MB, self.wake_ms, 1_000)] * (state == "awake")
        sleepers = [Sleeper(*key, state == "asleep", self.wake_ms, self.obstacle)] * (state != "old")
        request = Poll(
            node_id(worker), boot, free, [key], list(held), 0, 0.0, loaded, 99 * MB, 99 * MB, sleepers=sleepers
        )
        return await self.world.at_leader(POLL, request, worker)

    async def kept_after(self, seconds, demand=None, gateway=2):
        for _ in range(seconds):
            kept = {worker: keep for worker in WORKERS if (keep := (await self.poll(worker)).keep)}
            if demand is not None:
                await self.world.at_leader(DEMAND, Demands(node_id(gateway), [demand]), gateway)
            await asyncio.sleep(1)
        return kept

    async def info(self):
        [listed] = (await self.world.call(MODELS, ListModels())).models
        one = await self.world.call(GET_MODEL, GetModel("digits"))
        assert (one.asleep, one.wake_s, one.why_awake) == (listed.asleep, listed.wake_s, listed.why_awake)
        return listed


def begin(world):
    world.do(c.RaiseVersion(11), ROOT)
    world.machine.roster.add_user(user("ann"), "t-user", now_ms=0)
    world.lead(1)


async def night_of(world, sleep_after=10):
    begin(world)
    await deployed(world)
    world.do(SetConfig("digits", ModelConfig(sleep_after=sleep_after)), ANN)
    return Night(world)


async def test_it_is_asleep_only_when_all_its_workers_have_said_so_to_this_leader():
    async with World() as world:
        night = await night_of(world)
        for worker in WORKERS:
            assert not (await night.info()).asleep
            await night.poll(worker)
        info = await night.info()
        assert (info.state, info.asleep, info.wake_s, info.sleep_after_s) == ("deployed", True, LOAD_S, 10)
        night.states[5] = "old"
        await night.poll(5)
        info = await night.info()
        assert (info.asleep, [worker.asleep for worker in info.workers]) == (False, [True, True, True, False])
        night.states[5] = "asleep"
        await night.poll(5)
        assert (await night.info()).asleep
        world.member(5, "failed")
        await asyncio.sleep(5)
        assert not (await night.info()).asleep
        world.lead(3)
        assert not (await night.info()).asleep


async def test_it_is_not_asleep_while_its_canary_may_run():
    async with World() as world:
        night = await night_of(world)
        await night.kept_after(1)
        assert (await night.info()).asleep
        files = [FileVersion("m.onnx", "models/digits", 1)]
        await world.call(DEPLOY, DeployModel("digits", "onnx", files, "again", trial=10))
        for worker in WORKERS:
            await world.at_leader(WORKER_REPORT, WorkerReport(node_id(worker), "digits", 2), worker)
        await night.kept_after(1)
        info = await night.info()
        assert not any(one.asleep for one in (info, *info.workers))


async def test_the_wake_time_outlasts_a_restart_and_an_obstacle_is_shown():
    async with World() as world:
        night = await night_of(world)
        await night.poll(2)
        night.states[2], night.wake_ms, night.obstacle = "awake", 0, "it has files"
        await night.poll(2, boot=1)
        info = await night.info()
        assert (info.wake_s, info.why_awake) == (LOAD_S, "it has files")


async def test_an_app_with_one_process_is_no_longer_kept_or_on_call_once_it_may_sleep():
    async with World() as world:
        begin(world)
        await deployed(world, "other")
        files = [FileVersion("app.py", "models/other", 1)]
        await world.call(DEPLOY, DeployModel("digits", "web", files, "app", workers=1, replication="single"))
        [worker] = world.machine.registry.get("digits").workers
        await world.at_leader(WORKER_REPORT, WorkerReport(worker.node, "digits", 1), int(worker.node, 16))
        night = Night(world)
        assert await night.kept_after(4)
        assert "digits" in ModelsOnCall(world.machine)
        world.do(SetConfig("digits", ModelConfig(sleep_after=900)), ANN)
        assert not await night.kept_after(2)
        assert "digits" not in ModelsOnCall(world.machine)


async def test_one_wake_is_one_load_and_lasting_demand_scales_out_until_it_ends():
    async with World() as world:
        night = await night_of(world)
        await night.kept_after(12)
        night.states[3] = "waking"
        assert await night.kept_after(LOAD_S, WAITING, gateway=2) == {}
        night.states[3] = "awake"
        assert await night.kept_after(LOAD_S, BUSY, gateway=3) == {3: [Kept("digits", 1, 1)]}
        assert len(await night.kept_after(10, BUSY, gateway=3)) == 2
        assert await night.kept_after(5)
        assert await night.kept_after(4) == {}  # before the 10 s of its idle time are over
        for _ in range(25):
            assert await night.kept_after(1) == {}


async def test_a_deploy_names_the_version_that_it_replaces_and_inherits_no_keep():
    async with World() as world:
        night = await night_of(world, sleep_after=900)
        night.states[2] = "awake"
        assert await night.kept_after(14, BUSY)
        await world.call(DEPLOY, DeployModel("digits", "onnx", [FileVersion("m.onnx", "models/digits", 1)], "again"))
        sent = (await night.poll(2)).assignments
        assert [(one.version, one.replaces, one.sleep_after_s) for one in sent] == [(1, 0, 900), (2, 1, 900)]
        for worker in WORKERS:
            await world.at_leader(WORKER_REPORT, WorkerReport(node_id(worker), "digits", 2), worker)
        response = await night.poll(2)
        assert not any(one.replaces for one in response.assignments)
        assert all(one.version == 1 for one in response.keep)


@pytest.mark.parametrize(("tasks", "wakes_another"), [(10, False), (100, True)])
async def test_a_job_wakes_another_worker_only_if_its_work_outlasts_the_wake(tasks, wakes_another):
    async with World() as world:
        night = await night_of(world)
        night.states[2] = "awake"
        await night.kept_after(4)
        await planned(world, tasks * 1_000, batch=1_000)  # each takes a second
        assert (await night.poll(2, free=1)).leases
        assert bool((await night.poll(3, free=1)).leases) == wakes_another


async def test_a_task_that_waits_for_a_wake_stays_with_its_worker():
    async with World() as world:
        night = await night_of(world)
        await night.kept_after(4)
        await planned(world, 20)
        [lease] = (await night.poll(2, free=1)).leases
        night.states[2] = "waking"
        assert not (await night.poll(3, free=1)).leases
        world.leader.service.leading().dispatch.workers[node_id(3)].waiting = True  # as in a long poll
        assert not (await night.poll(2, Held(lease.job, lease.task, lease.attempt, queued_ms=110_000))).drop


async def test_what_the_scheduler_keeps_of_reports_is_bounded():
    sleepers = Sleepers()
    sleepers.on_poll("n", [Sleeper("m", version, False, 5, "x" * 10_000) for version in (1, 2)])
    assert len(sleepers.report("n", ("m", 2)).obstacle) == OBSTACLE_MAX
    sleepers.keep_only("m", [2])
    assert [sleepers.wake_ms(("m", version)) for version in (1, 2)] == [0, 5]
