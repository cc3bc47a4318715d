"""The process that a worker prepares while a table model is deployed."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.models.signature import Signature, TensorSpec
from idunno.sandbox.host.environment import Environment
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.worker.hosting.model_code import ModelCode, Provided
from idunno.worker.processes import standby
from tests.support.worker import until
from tests.unit.worker.hosting.support import NEED
from tests.unit.worker.support import Processes, World, world

pytestmark = pytest.mark.real_time
SIGNATURE = Signature("sklearn", (TensorSpec("x", "float32", (None, 2)),), (), batched=True)


class OwnPackages(ModelCode):
    def environment(self, *arguments: Any) -> Any:
        return nullcontext(Provided(Environment("/packages")))


@pytest.fixture
def processes() -> Processes:
    processes = Processes()
    processes.signature, processes.memory_bytes, processes.cores_used = SIGNATURE, NEED, 1.0
    return processes


@asynccontextmanager
async def worker(folder: Path, processes: Processes, **config: Any) -> AsyncIterator[World]:
    config = {"warm_runner": True, "slots": 2, "threads": 0, **config}
    async with world(folder, processes, model=False, hooks={"code": OwnPackages()}, **config) as w:
        yield w
    assert processes.closed == processes.spawned


def assign(w: World, name: str = "m", runtime: str = "sklearn", **fields: Any) -> None:
    (w.folder / name).mkdir()
    (w.folder / name / "model.joblib").write_bytes(name.encode())
    new = replace(w.files.model(name, w.folder / name), runtime=runtime, **fields)
    w.scheduler.assign(*w.scheduler.assignments, new)


async def deploy(w: World, processes: Processes) -> None:
    assign(w)
    await until(lambda: processes.loads == ["m", "m"])


async def run_two_tasks_at_once(w: World, processes: Processes) -> None:
    processes.automatic = False
    w.scheduler.lend(w.lease(0), w.lease(1))
    await until(lambda: len(processes.running) == 2)
    for runner in processes.runners:
        processes.finish(runner, 10)
    await until(lambda: len(w.scheduler.done) == 2)


async def test_the_first_job_gets_its_second_process_without_a_load(tmp_path: Path, processes: Processes) -> None:
    async with worker(tmp_path, processes) as w:
        await deploy(w, processes)
        assert (processes.activated, w.agent.loader.memory.models["m", 1].processes) == (0, 1)
        assert w.agent.model_usage()["m"].memory_bytes == 2 * NEED
        await run_two_tasks_at_once(w, processes)
        assert (processes.activated, w.agent.loader.memory.models["m", 1].processes) == (1, 2)
        assert processes.threads == [2, 1]


async def test_a_model_that_fails_to_load_is_not_loaded_twice(tmp_path: Path, processes: Processes) -> None:
    processes.may_load.clear()
    processes.load_errors = [ModelFailed("broken")]
    async with worker(tmp_path, processes) as w:
        assign(w)
        await until(lambda: bool(processes.prepared))
        w.scheduler.assignments = []
        processes.may_load.set()
        await until(lambda: processes.closed == 2)
        assert processes.loads == ["m"]


@pytest.mark.parametrize(
    "obstacle", ["memory", "one core", "no spares", "limit", "single", "web", "no table", "variables"]
)
async def test_some_models_get_none(tmp_path: Path, processes: Processes, obstacle: str) -> None:
    configs = {"memory": {"memory_bytes": 2 * NEED - 1}, "one core": {"slots": 1}, "no spares": {"warm_runner": False}}
    fields = {"single": {"has_one_process": True}, "web": {"runtime": "web"}, "no table": {"runtime": "python"}}
    processes.signature = replace(SIGNATURE, processes=int(obstacle == "limit"))
    if obstacle == "variables":
        processes.signature = replace(SIGNATURE, variables=("PANDAS_COPY_ON_WRITE",))
    async with worker(tmp_path, processes, **configs.get(obstacle, {})) as w:
        assign(w, **fields.get(obstacle, {}))
        await until(lambda: bool(w.scheduler.reports) and w.agent.loader.standby.key is None)
        assert processes.loads == ["m"]


async def test_a_model_with_a_network_gets_none(tmp_path: Path, processes: Processes) -> None:
    async with worker(tmp_path, processes) as w:
        assign(w)
        (plain,) = w.scheduler.assignments
        w.scheduler.assign(replace(plain, access=replace(plain.access, ports=(5432,))))
        await until(lambda: bool(w.scheduler.reports))
        assert (w.agent.loader.standby.key, processes.loads) == (None, ["m"])


@pytest.mark.parametrize("cause", ["another model", "restart", "undeploy"])
async def test_it_ends_unused(tmp_path: Path, processes: Processes, cause: str) -> None:
    async with worker(tmp_path, processes) as w:
        await deploy(w, processes)
        waiting = processes.idle
        if cause == "another model":
            assign(w, "other", "web")
        elif cause == "restart":
            await w.agent.host("m", 1).restart()
        else:
            w.scheduler.assign()
        await until(lambda: not waiting.alive)
        assert not processes.activated


async def test_it_ends_at_a_restart_without_free_memory(tmp_path: Path, processes: Processes) -> None:
    async with worker(tmp_path, processes) as w:
        await deploy(w, processes)
        w.agent.loader.available = lambda: 0
        await w.agent.host("m", 1).restart()
        assert w.agent.loader.standby.key is None


async def test_it_serves_requests_with_the_current_signature(tmp_path: Path, processes: Processes) -> None:
    async with worker(tmp_path, processes) as w:
        await deploy(w, processes)
        host = w.agent.host("m", 1)
        host.version.signature = replace(host.signature, batched=False)
        host.grow(1)
        await until(lambda: processes.activated == 1)
        assert processes.settled == [host.signature]


async def test_it_imports_nothing_ahead_of_an_mlflow_model(tmp_path: Path, processes: Processes) -> None:
    async with worker(tmp_path, processes) as w:
        assign(w, runtime="mlflow")
        await until(lambda: processes.closed == 1)
        assert not processes.prepared


async def test_it_expires(tmp_path: Path, processes: Processes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(standby, "KEEP_S", 0.0)
    async with worker(tmp_path, processes) as w:
        assign(w)
        await until(lambda: bool(w.scheduler.reports) and w.agent.loader.standby.key is None)


@pytest.mark.parametrize(("slots", "is_alive"), [(2, False), (4, True)])
async def test_a_dead_one_or_one_with_too_few_threads_is_replaced(
    tmp_path: Path, processes: Processes, slots: int, is_alive: bool
) -> None:
    processes.cores_used = slots / 2
    async with worker(tmp_path, processes, slots=slots) as w:
        await deploy(w, processes)
        processes.idle.alive = is_alive
        await run_two_tasks_at_once(w, processes)
        assert (processes.activated, processes.threads) == (0, [slots, 1, slots // 2])


async def test_it_repeats_the_planning_of_a_job(tmp_path: Path, processes: Processes) -> None:
    async with worker(tmp_path, processes) as w:
        await deploy(w, processes)
        w.scheduler.lend(w.lease(PLAN))
        await until(lambda: bool(w.scheduler.planned) and processes.idle in processes.runners)
        assert (processes.counts, processes.activated) == (2, 0)
