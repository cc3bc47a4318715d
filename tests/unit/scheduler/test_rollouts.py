"""Deploys and rollbacks of a model that serves: it never stops, and a job ends with the version
that it began with."""

from __future__ import annotations

import asyncio

import pytest

from idunno.base.errors import Conflict, NotFound, NotReady
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.scheduler.api.calls import (
    DEPLOY,
    EXPLAIN,
    GET_MODEL,
    LOAD,
    MODELS,
    ROLLBACK,
    UNDEPLOY,
    VERSIONS,
    ByModel,
    DeployModel,
    Explain,
    FileVersion,
    GetModel,
    ListModels,
    LoadModel,
    ModelInfo,
    RollbackModel,
    UndeployModel,
)
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.core.common.messages import MODEL_FILES, WORKER_REPORT, AskFiles, WorkerReport
from idunno.scheduler.core.placement import failed_setups
from tests.unit.scheduler.cluster import ROOT, World, node_id, until
from tests.unit.scheduler.users import info, planned, put, submitted

pytestmark = pytest.mark.virtual_time


async def deploy(world: World, request: str) -> ModelInfo:
    name = f".idunno/models/digits/{request}/m.onnx"
    if world.machine.namespace.find(name) is None:
        put(world, name)
    found = await world.call(DEPLOY, DeployModel("digits", "onnx", [FileVersion("m.onnx", name, 1)], request))
    assert isinstance(found, ModelInfo)
    return found


async def report(world: World, version: int, error: str = "") -> None:
    """Every worker that should set the version up says how that ended."""
    record = world.machine.registry.version("digits", version)
    assert record is not None
    for worker in record.workers:
        if worker.state == "assigned":
            at = int(worker.node, 16)
            await world.at_leader(WORKER_REPORT, WorkerReport(worker.node, "digits", version, error), at)


async def serving(world: World) -> ModelInfo:
    found = await world.call(GET_MODEL, GetModel("digits"), at=3)
    assert isinstance(found, ModelInfo)
    return found


async def begin(world: World, versions: int = 1) -> None:
    world.lead(1)
    world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ROOT)
    for version in range(1, versions + 1):
        await deploy(world, f"d{version}")
        await report(world, version)
    assert (await serving(world)).version == versions


def held(world: World, worker: int) -> list[int]:
    """The versions that the worker is told to hold."""
    assert world.leader is not None
    leading = world.leader.service.leading()
    assert leading is not None
    return [one.version for one in leading.assigned.of(node_id(worker))[1]]


async def test_the_waiting_client_sees_the_new_version_and_everybody_else_the_one_that_serves() -> None:
    async with World() as world:
        await begin(world)
        new = await deploy(world, "d2")
        assert (new.version, new.state) == (2, "undeployed")
        assert held(world, 2) == [1, 2]
        now = await serving(world)
        assert (now.version, now.state) == (1, "deployed")
        assert now.reason == "version 2 is being set up: waiting for n2, n3, n4, n5 to set it up"
        await submitted(world, "j1")
        waiting = asyncio.ensure_future(world.call(GET_MODEL, GetModel("digits", 5.0, new), at=4))
        await report(world, 2)
        seen = await waiting
        while seen.state != "deployed":
            assert seen.version == 2
            seen = await world.call(GET_MODEL, GetModel("digits", 0.0, seen), at=4)
        assert (seen.version, (await serving(world)).version) == (2, 2)


async def test_a_version_that_cannot_be_set_up_changes_nothing_but_what_its_deployer_hears() -> None:
    async with World() as world:
        await begin(world)
        new = await deploy(world, "typo")
        await report(world, 2, "no such operator")
        told = await world.call(GET_MODEL, GetModel("digits", 0.0, new))
        assert (told.version, told.state) == (2, "failed")
        assert told.reason.startswith("no worker could set it up, so version 1 still serves: n2, n3, n4")
        [row] = (await world.call(MODELS, ListModels())).models
        assert (row.version, row.state, row.reason[:16]) == (1, "deployed", "version 2 failed")
        await world.poll(2)
        assert "no such operator" in (await world.call(EXPLAIN, Explain("digits"))).waits_for
        await until(lambda: held(world, 2) == [1])
        await submitted(world, "j1")
        assert [lease.model_version for lease in (await world.poll(2)).leases] == [1]


async def test_a_job_ends_with_its_version_through_changes_of_leader_and_the_version_is_unloaded_then() -> None:
    async with World() as world:
        await begin(world)
        await planned(world, 20, "old")
        await deploy(world, "d2")
        await report(world, 2)
        await planned(world, 10, "new")
        assert held(world, 2) == [1, 2]
        files = await world.at_leader(MODEL_FILES, AskFiles(node_id(2), "digits", 1), 2)
        assert [file.name for file in files.files] == [".idunno/models/digits/d1/m.onnx"]
        leases = (await world.poll(2, free=1)).leases
        world.lead(3)
        for worker in (2, 3, 4, 5):  # the new leader waits until all have said what they hold
            await world.poll(worker, *(leases if worker == 2 else ()), free=0)
        for worker in (4, 5):
            leases += (await world.poll(worker)).leases
        told = sorted((lease.job, lease.task, lease.model_version) for lease in leases)
        assert told == [("new", 0, 2), ("old", 0, 1), ("old", 1, 1)]
        for lease in leases:
            await world.finish(2, lease)
        assert (await info(world, "old")).state == "success"
        await until(lambda: all(held(world, worker) in ([2], []) for worker in range(1, 6)))


async def test_a_worker_that_dies_meanwhile_holds_up_neither_the_switch_nor_an_old_job() -> None:
    async with World() as world:
        await begin(world)
        await planned(world, 10, "old")
        await deploy(world, "d2")
        world.member(2, "failed")
        await until(lambda: all(node_id(2) != w.node for r in world.machine.registry.all_versions() for w in r.workers))
        await report(world, 2)
        assert (await serving(world)).version == 2
        [lease] = (await world.poll(3)).leases
        assert (lease.job, lease.model_version) == ("old", 1)


async def test_a_failed_version_that_a_job_needs_is_tried_again_after_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(failed_setups, "PAUSE_FIRST_MS", 20)
    async with World(config=SchedulerConfig(tick_s=0.01)) as world:
        await begin(world)
        await planned(world, 10, "old")
        await deploy(world, "d2")
        for worker in world.machine.registry.get("digits").workers:
            said = WorkerReport(worker.node, "digits", 1, "no memory")
            await world.at_leader(WORKER_REPORT, said, int(worker.node, 16))
        while world.machine.registry.get("digits").state != "failed":
            await until(lambda: any(w.state == "assigned" for w in world.machine.registry.get("digits").workers))
            await report(world, 1, "no memory")
        await report(world, 2)
        assert (await serving(world)).version == 2
        assert (await world.poll(3)).leases == []
        async with asyncio.timeout(5):
            while not (leases := (await world.poll(3)).leases):
                await report(world, 1)
                await asyncio.sleep(0.001)
        assert [(lease.job, lease.model_version) for lease in leases] == [("old", 1)]


async def test_rollbacks_go_back_one_by_one_and_a_deploy_that_was_given_up_says_so() -> None:
    async with World() as world:
        await begin(world, 3)
        for to, request in ((2, "r1"), (1, "r2")):
            back = await world.call(ROLLBACK, RollbackModel("digits", request))
            assert (back.version, (await serving(world)).version) == (to, to + 1)
            while (await serving(world)).version != to:  # late orders to unload it may reach it first
                await report(world, to)
            assert (await world.call(ROLLBACK, RollbackModel("digits", request))).version == to
        assert (await world.call(VERSIONS, ByModel("digits"))).versions == [1, 2, 3]
        with pytest.raises(NotFound, match="nothing served before version 1"):
            await world.call(ROLLBACK, RollbackModel("digits", "r3"))
        new = await deploy(world, "d4")
        assert (await world.call(ROLLBACK, RollbackModel("digits", "r4"))).state == "deployed"
        told = await world.call(GET_MODEL, GetModel("digits", 0.0, new))
        assert (told.version, told.state, told.reason) == (4, "failed", "it was abandoned: version 1 serves")


async def test_a_job_whose_version_was_replaced_before_the_upgrade_goes_on_with_the_one_that_serves() -> None:
    async with World(version=4) as world:
        world.lead(1)
        await deploy(world, "d1")
        await report(world, 1)
        await planned(world, 10, "old")
        await deploy(world, "d2")
        world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ROOT)
        assert (await world.poll(2)).leases == []
        await report(world, 2)
        [lease] = (await world.poll(2)).leases
        assert (lease.job, lease.model_version) == ("old", 2)


async def test_an_undeploy_ends_a_roll() -> None:
    async with World() as world:
        await begin(world)
        new = await deploy(world, "d2")
        await world.call(UNDEPLOY, UndeployModel("digits", "u"))
        with pytest.raises(NotFound):
            await world.call(GET_MODEL, GetModel("digits", 0.0, new))
        assert held(world, 2) == []
        assert world.machine.references == world.machine.recount()


async def load(world: World, *, loaded: bool, request: str) -> ModelInfo:
    found = await world.call(LOAD, LoadModel("digits", loaded, request))
    assert isinstance(found, ModelInfo)
    return found


async def test_an_unloaded_model_finishes_its_jobs_takes_no_others_and_comes_back() -> None:
    async with World() as world:
        await begin(world)
        await planned(world, 10, "old")
        gone = await load(world, loaded=False, request="u1")
        assert (gone.state, gone.reason[:20]) == ("undeployed", "ann has unloaded it:")
        with pytest.raises(NotReady, match="ann has unloaded it"):
            await submitted(world, "new")
        [lease] = (await world.poll(2)).leases
        assert held(world, 2) == [1]
        await world.finish(2, lease)
        assert (await info(world, "old")).state == "success"
        await until(lambda: not any(held(world, worker) for worker in range(1, 6)))
        assert (await load(world, loaded=True, request="l1")).state == "undeployed"
        await report(world, 1)
        assert (await load(world, loaded=False, request="u1")).state == "deployed"  # a late copy of the request
        await submitted(world, "new")


async def test_a_deploy_or_rollback_ends_the_unloading_and_a_roll_is_not_interrupted() -> None:
    async with World() as world:
        await begin(world, 2)
        await load(world, loaded=False, request="u1")
        await world.call(ROLLBACK, RollbackModel("digits", "r1"))
        with pytest.raises(Conflict, match="version 1 of digits is being set up"):
            await load(world, loaded=False, request="u2")
        while (await serving(world)).state != "deployed":
            await report(world, 1)
        await load(world, loaded=False, request="u3")
        await deploy(world, "d3")
        await report(world, 3)
        assert ((await serving(world)).version, (await serving(world)).state) == (3, "deployed")
        await world.call(ROLLBACK, RollbackModel("digits", "r2"))
        while (await serving(world)).version != 1:
            await report(world, 1)
        assert (await serving(world)).state == "deployed"


@pytest.mark.parametrize(("nodes", "error", "outage_s"), [(1, "", 1.5), (1, "broken", 4.5), (2, "", 0.0)])
async def test_a_deployer_hears_for_how_long_nobody_could_answer(nodes, error, outage_s) -> None:
    async with World(nodes) as world:
        world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ROOT)
        world.lead(1)
        put(world, "m")

        async def roll(request, error=""):
            seen = await world.call(
                DEPLOY, DeployModel("digits", "onnx", [FileVersion("m.onnx", "m", 1)], request), at=1
            )
            while seen.state == "undeployed":
                for at in range(1, nodes + 1):
                    await world.at_leader(
                        WORKER_REPORT, WorkerReport(node_id(at), "digits", seen.version, error, 1_500), at
                    )
                seen = await world.call(GET_MODEL, GetModel("digits", seen=seen), at=1)
            return seen

        assert (await roll("first")).outage_s == 0
        second = await roll("second", error)
        assert second.outage_s == outage_s
        assert ("for 4.5 s" in second.reason) == bool(error)
