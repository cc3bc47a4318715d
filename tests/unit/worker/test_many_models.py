"""A worker with thousands of models: its work is counted in lines of code, not in time."""

from __future__ import annotations

import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

import idunno
from idunno.models.signature import Signature
from idunno.worker.hosting import loads
from idunno.worker.storage import quick_loads
from idunno.worker.storage.signatures import StoredSignature, digest
from tests.support.worker import until
from tests.unit.worker.support import Processes, world

SOURCE = str(Path(idunno.__file__).parent)
SIGNATURE = Signature("onnx", (), (), batched=True)


@contextmanager
def counted_lines():
    lines, before = [0], sys.gettrace()

    def count(frame, event, argument):
        lines[0] += 1
        return count

    sys.settrace(lambda frame, event, argument: count if frame.f_code.co_filename.startswith(SOURCE) else None)
    try:
        yield lines
    finally:
        sys.settrace(before)


async def assigned(w, folder, count):
    """Models that all differ, as an earlier process of the worker has left them."""
    found = []
    for number in range(count):
        (folder / "model.onnx").write_bytes(b"%d" % number)
        found.append(model := w.files.model(f"m{number}", folder))
        await StoredSignature(w.files, model.model, 1, model.files).write(SIGNATURE)
        w.agent._quick_loads.record(f"onnx {digest(model.files)}", is_quick=True)
    return found


async def lines_for_each_model(folder, count):
    """From the assignment until every model is prepared, and the worker has stopped."""
    (folder / "model").mkdir(parents=True)
    processes = Processes()
    processes.signature = SIGNATURE
    with counted_lines() as lines:
        async with world(folder, processes, model=False, warm_runner=True, idle_models=0) as w:
            models = await assigned(w, folder / "model", count)
            lines[0] = 0
            w.scheduler.assign(*models)
            hosts = w.agent._hosts.values()
            await until(
                lambda: len(w.scheduler.reports) >= count and all(one._tasks._last["preload"].done() for one in hosts)
            )
    return lines[0] / count


@pytest.mark.slow
@pytest.mark.real_time
async def test_the_work_of_a_restart_grows_in_proportion_to_the_models(tmp_path, monkeypatch):
    monkeypatch.setattr(loads, "QUIET_MS", 0)
    monkeypatch.setattr(quick_loads, "SAVE_S", 0)
    few, many = [await lines_for_each_model(tmp_path / str(count), count) for count in (30, 240)]
    assert many < 1.5 * few


@pytest.mark.real_time
async def test_a_new_model_does_not_make_the_worker_report_all_others_again(tmp_path):
    (folder := tmp_path / "model").mkdir()
    async with world(tmp_path, model=False) as w:
        *old, new = await assigned(w, folder, 5)
        w.scheduler.assign(*old)
        await until(lambda: len(w.scheduler.reports) == 4)
        w.scheduler.assign(*(replace(one, is_reported=True) for one in old), new)
        await until(lambda: w.scheduler.reports[-1].model == new.model)
    assert len(w.scheduler.reports) == 5
