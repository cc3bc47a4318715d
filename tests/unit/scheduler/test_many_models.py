# More models than fit one message, and than are looked at in one turn of the loop.
from __future__ import annotations

from collections.abc import Set

import pytest

from idunno.base.errors import Exhausted, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import Index, NodeId
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.effects import RosterChanged
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.scheduler.api.calls import ASSIGNMENTS, MODELS, Assignments, ListAssignments, ListModels, Models, WorkerRow
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.core.common.messages import MODEL_FILES, POLL, WORKER_REPORT, AskFiles, Poll, WorkerReport
from idunno.scheduler.core.dispatch.health import Health
from idunno.scheduler.handlers import models as model_calls
from idunno.wire.calls import HEADER_BYTES_MAX, pack
from tests.support.state_machine import block
from tests.unit.scheduler.cluster import ANN, World, node_id, until
from tests.unit.scheduler.users import deploy, deployed, planned

pytestmark = pytest.mark.virtual_time


def put_blocks(world: World, name: str, count: int) -> tuple[Block, ...]:
    blocks = tuple(block(f"{name} {i}") for i in range(count))
    world.do(c.BeginPut(f"put-{name}", name), ANN)
    world.do(c.CommitPut(f"put-{name}", name, sum(b.size for b in blocks), blocks), ANN)
    return blocks


def deploy_large(world: World, model: str, blocks: int) -> ModelFile:
    """On all nodes but the first."""
    stored = put_blocks(world, f"models/{model}", blocks)
    file = ModelFile("m.onnx", f"models/{model}", 1, sum(b.size for b in stored), stored)
    nodes = tuple(world.nodes)[1:]
    world.do(c.Deploy(model, "onnx", (file,), 0, 0, 1000, 0, 0, nodes), ANN, f"deploy-{model}")
    return file


@pytest.mark.slow
@pytest.mark.parametrize(("count", "blocks"), [(100, 200), (1_000, 20)])
async def test_a_poll_is_answered_whatever_is_assigned_and_the_files_that_do_not_fit_are_told_when_asked(
    count: int, blocks: int
) -> None:
    async with World() as world:
        files = {f"m{k:04}": deploy_large(world, f"m{k:04}", blocks) for k in range(count)}
        world.lead(1)
        answer = await world.poll(2, seen=0)
        assert len(pack(answer)) < HEADER_BYTES_MAX
        assert answer.assignments is not None
        assert [one.model for one in answer.assignments] == sorted(files)  # the whole list at once
        bare = [one for one in answer.assignments if not one.files]
        assert 0 < len(bare) < count
        assert all(one.files in ([], [files[one.model]]) for one in answer.assignments)
        for one in bare[:3]:
            told = await world.at_leader(MODEL_FILES, AskFiles(node_id(2), one.model, one.version), 2)
            assert told.files == [files[one.model]]
        # The next leader says the same by the same mark.
        world.lead(3)
        assert (await world.poll(2, seen=answer.assignments_mark)).assignments is None


@pytest.mark.slow
async def test_a_task_is_leased_beside_as_many_models_as_fit() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 10)
        for k in range(100):
            deploy_large(world, f"m{k:04}", 200)
        answer = await world.poll(2, seen=0)
        assert len(answer.leases) == 1
        assert answer.assignments is not None
        assert len(answer.assignments) == 101
        assert len(pack(answer)) < HEADER_BYTES_MAX


async def test_files_are_told_to_the_worker_itself_and_of_the_present_version_only() -> None:
    async with World() as world:
        world.lead(1)
        deploy_large(world, "digits", 2)
        with pytest.raises(PermissionDenied):
            await world.at_leader(MODEL_FILES, AskFiles(node_id(3), "digits", 1), 2)
        for model, version in (("digits", 2), ("other", 1)):
            with pytest.raises(NotFound, match=model):
                await world.at_leader(MODEL_FILES, AskFiles(node_id(2), model, version), 2)


async def test_a_model_that_no_message_can_name_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async with World() as world:
        world.lead(1)
        monkeypatch.setattr(model_calls, "FILES_BYTES_MAX", 50)
        with pytest.raises(InvalidArgument, match="model digits has 10 bytes in 1 files and 1 blocks, too many"):
            await deploy(world)
        assert world.machine.registry.find("digits") is None
        monkeypatch.undo()
        monkeypatch.setattr(model_calls, "MODELS_MAX", 1)
        await deployed(world)
        with pytest.raises(Exhausted, match="1 models are deployed"):
            await deploy(world, "other")


@pytest.mark.slow
async def test_all_models_and_assignments_are_listed_in_pages_that_fit() -> None:
    async with World(nodes=60) as world:
        world.lead(1)
        for k in range(600):
            deploy_large(world, f"m{k:03}-{'x' * 50}", 1)
        models_listed: list[str] = []
        rows: list[WorkerRow] = []
        pages = 0
        listed = Models([], more=True)
        while listed.more:
            listed = await world.call(MODELS, ListModels(models_listed[-1] if models_listed else ""))
            assert len(pack(listed)) < HEADER_BYTES_MAX
            models_listed += [row.model for row in listed.models]
        assert models_listed == [record.model for record in world.machine.registry.models()]
        for i in range(2, 61):
            loaded = [(model, 1) for model in models_listed]
            await world.at_leader(POLL, Poll(node_id(i), 0, 0, loaded, [], 0, 0.0), i)
        told = Assignments([], more=True)
        while told.more:
            told = await world.call(ASSIGNMENTS, ListAssignments(rows[-1].node if rows else ""))
            assert len(pack(told)) < HEADER_BYTES_MAX
            rows, pages = rows + told.workers, pages + 1
        assert pages > 1
        assert [row.node for row in rows] == sorted(node.name for node in world.machine.roster.nodes())
        assert {len(row.models) for row in rows} == {0, 600}


async def test_who_lists_the_models_has_only_those_looked_at_that_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    async with World() as world:
        world.lead(1)
        for k in range(50):
            await deployed(world, f"m{k:02}")
        await world.poll(2)
        await world.poll(3)
        leading = world.nodes[node_id(1)].service.leading()
        assert leading is not None
        for task in range(3):
            leading.dispatch.health.record_attempt("m07", ("j1", task), {node_id(2)}, None, "no memory", 0)
        looked, excluded = [], Health._excluded

        def counted(health: Health, model: str, holders: Set[NodeId]) -> Set[NodeId]:
            looked.append(model)
            return excluded(health, model, holders)

        monkeypatch.setattr(Health, "_excluded", counted)
        listed = await world.call(MODELS, ListModels())
        assert [row.model for row in listed.models if row.reason] == ["m07"]
        assert set(looked) == {"m07"}
        assert len(looked) < 5


@pytest.mark.slow
async def test_with_a_roster_that_never_rests_the_last_model_has_its_turn_too() -> None:
    async with World(config=SchedulerConfig(scheduler_works="always")) as world:
        world.lead(1)
        for k in range(200):
            stored = put_blocks(world, f"models/m{k:04}", 1)
            file = ModelFile("m.onnx", f"models/m{k:04}", 1, stored[0].size, stored)
            world.do(c.Deploy(f"m{k:04}", "onnx", (file,), 0, 0, 1000, 0, 0, ()), ANN, f"deploy-{k}")

        def all_have_workers() -> bool:
            for node in world.nodes.values():
                node.service.follow(Index(world.index), RosterChanged())
            return all(record.workers for record in world.machine.registry.models())

        await until(all_have_workers, turns=300)


async def test_workers_that_report_all_their_models_again_write_nothing_new() -> None:
    async with World() as world:
        world.lead(1)
        for k in range(20):
            await deployed(world, f"m{k}")
        before = world.index
        for k in range(20):
            for worker in (2, 3, 4, 5):
                await world.at_leader(WORKER_REPORT, WorkerReport(node_id(worker), f"m{k}", 1), worker)
        assert world.index == before
        await world.at_leader(WORKER_REPORT, WorkerReport(node_id(2), "m0", 1, "no memory"), 2)
        assert world.index == before + 1
        assert [w.state for w in world.machine.registry.get("m0").workers if w.node == node_id(2)] == ["failed"]
