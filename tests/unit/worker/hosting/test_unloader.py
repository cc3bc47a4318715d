"""A worker with more idle models than their budget."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from idunno.models.signature import Signature
from idunno.worker.hosting import loads, unloader
from idunno.worker.storage import quick_loads
from tests.support.worker import until
from tests.unit.worker.hosting.support import NEED, states
from tests.unit.worker.support import Processes, World, world

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unloader, "CHECK_S", 0.01)
    monkeypatch.setattr(loads, "QUIET_MS", 0)


def timed() -> Processes:
    """The model s is slow, and a to d are quick."""
    processes = Processes()
    processes.signature, processes.memory_bytes = Signature("onnx", (), (), batched=True), NEED
    processes.load_ms = dict.fromkeys("abcd", 20) | {"s": 5_000}
    return processes


@asynccontextmanager
async def deployed(
    folder: Path, processes: Processes, runtime: str = "onnx", before: World | None = None, **hooks: Any
) -> AsyncIterator[World]:
    """Two of the models fit the budget. `before`: the same worker before its restart."""
    async with world(folder, processes, model=False, warm_runner=True, idle_models=2, hooks=hooks) as w:
        if before is not None:
            vars(w.files).update(vars(before.files))
        assignments = []
        for name in "sabcd":
            (folder / name).mkdir(exist_ok=True)
            (folder / name / "model.onnx").write_bytes(name.encode())
            assignments.append(msgspec.structs.replace(w.files.model(name, folder / name), runtime=runtime))
            w.scheduler.assign(*assignments)
            await until(lambda name=name: bool(w.scheduler.polls) and (name, 1) in w.scheduler.polls[-1].ready)
        yield w
    assert processes.closed == processes.spawned


def loaded(w: World) -> str:
    return "".join(name for name, state in states(w).items() if state == "ready")


async def test_quick_models_are_unloaded_stay_ready_and_are_not_all_loaded_after_a_restart(tmp_path: Path) -> None:
    async with deployed(tmp_path, timed()) as w:
        await until(lambda: loaded(w) == "scd")
        assert len(w.scheduler.polls[-1].ready) == 5
        await w.agent.wake("a", 1)
        assert loaded(w) == "sacd"
    processes = timed()
    async with deployed(tmp_path, processes, before=w) as w:
        await until(lambda: len(loaded(w)) == 3 and "s" in loaded(w))  # and the two whose files came first
        preloaded = loaded(w)
        asleep = next(name for name in "dcba" if name not in preloaded)
        await w.agent.wake(asleep, 1)
        assert sorted(processes.loads) == sorted(preloaded + asleep)


@pytest.mark.parametrize(("software", "count"), [(quick_loads.SOFTWARE, 3), ("newer", 5)], ids=["same", "newer"])
async def test_quick_models_share_a_proof_until_the_software_changes(tmp_path, monkeypatch, software, count):
    async with deployed(tmp_path, timed()) as w:
        await until(lambda: loaded(w) == "scd")
    monkeypatch.setattr(quick_loads, "SOFTWARE", software)
    processes = timed()
    async with deployed(tmp_path, processes, before=w) as w:
        await until(lambda: len(loaded(w)) >= 3)
        for name in "sabcd":
            assert await w.agent.host(name, 1).prove()
        assert len(set(processes.loads)) == count
        assert w.agent.model_usage()["s"] == (NEED, 0)


async def test_a_damaged_record_of_load_times_is_made_again(tmp_path: Path) -> None:
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / quick_loads.FILE).write_bytes(b'{"\xff')
    async with deployed(tmp_path, timed()) as w:
        await until(lambda: loaded(w) == "scd")
    assert len(msgspec.json.decode((tmp_path / "node" / quick_loads.FILE).read_bytes())[1:]) == 4


async def test_a_process_stays_while_what_it_holds_would_be_lost_and_returns_when_on_call(tmp_path: Path) -> None:
    on_call: set[str] = set()
    async with deployed(tmp_path, timed(), may_end=lambda key: key[0] != "a", on_call=lambda: on_call) as w:
        await until(lambda: loaded(w) == "sad")
        on_call.add("b")
        await until(lambda: loaded(w) == "sabd")


async def test_unloaded_models_of_a_library_have_a_spare_with_its_imports(tmp_path: Path) -> None:
    processes = timed()
    async with deployed(tmp_path, processes, "sklearn") as w:
        await until(lambda: loaded(w) == "scd" and processes.spawned - processes.closed == 5)
        assert set(processes.prepared) == {"sklearn"}
        w.scheduler.assign()
        await until(lambda: processes.spawned - processes.closed == 1)


async def test_python_models_are_never_unloaded_for_idleness(tmp_path: Path) -> None:
    async with deployed(tmp_path, timed(), "python") as w:
        assert loaded(w) == "sabcd"
    assert not (tmp_path / "node" / quick_loads.FILE).exists()
