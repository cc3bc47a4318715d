# What a model's code can write in its own folder, in real sandboxed processes.
from __future__ import annotations

import contextlib
import sqlite3
from types import SimpleNamespace

import numpy
import onnx
import pytest

from idunno.base.errors import ModelFailed
from idunno.models.kinds import kind
from idunno.models.kinds.files import ENTRY
from idunno.sandbox.child import confine
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.child.factory import ChildFactory
from idunno.worker.core.cores import Cores
from idunno.worker.processes.warm_runners import WarmRunners
from idunno.worker.storage import working_folder
from tests.support.worker import load_and_end, lone_starter

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(confine.why_not()), reason=confine.why_not())]

LARGE = bytes(100_000)
WRITES = """
here = Path(__file__).resolve().parent
(here / "uploads").mkdir()
with open("logs/app.log", "a") as log:
    log.write(" new")
assert (here / "logs/app.log").read_text() == "old new"
sqlite3.connect("app.db").execute("create table rows (x)")
assert len(Path("weights").read_bytes()) == 100_000
assert all(path.is_dir() or path.lstat().st_nlink == 1 for path in here.rglob("*"))
for change in (lambda: open(os.path.realpath("weights"), "a"), lambda: os.link(os.path.realpath("weights"), "mine")):
    with contextlib.suppress(OSError):
        change()
        raise AssertionError("the cache can be changed")
with open("weights", "a") as appended:
    appended.write("x")
assert len(Path("weights").read_bytes()) == 100_001
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.setattr("idunno.worker.hosting.starter.COPIED_BYTES_MAX", 50_000)
    monkeypatch.setattr(working_folder, "COPIED_BYTES_MAX", 50_000)
    folder = tmp_path / "cache"
    (folder / "logs").mkdir(parents=True)
    for name, content in {"logs/app.log": b"old", "app.db": b"", "weights": LARGE}.items():
        (folder / name).write_bytes(content)
    (folder / ENTRY).write_text('{"entry": "model.py", "api": ""}')

    async def load(code, *, is_writable=True, limits=None):
        head = "import contextlib, os, sqlite3, time\nfrom pathlib import Path\n"
        (folder / "model.py").write_text(f"{head}{code}\ndef predict(batch): return batch\n")
        runners = WarmRunners(ChildFactory(Sandboxes(str(tmp_path / "node"), limits)), is_on=False)
        assignment = Assignment("m", 1, "python", [], is_writable=is_writable)
        version, starter = lone_starter(assignment, runners, Cores(1), folder)
        files = [SimpleNamespace(path=path.name, size=path.stat().st_size) for path in folder.iterdir()]
        starter.choose_layout(kind("python"), files)
        return (await load_and_end(version, starter)).signature

    return load


async def test_each_process_writes_into_its_own_copy_which_ends_with_it(load, tmp_path):
    await load(WRITES)
    await load(WRITES)
    assert (tmp_path / "cache/logs/app.log").read_text() == "old"
    assert not list((tmp_path / "node/sandboxes").iterdir())


async def test_a_database_beyond_the_budget_is_writable(load, tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "cache/large")) as database:
        database.executescript("create table rows as select zeroblob(100000)")
    await load("sqlite3.connect('large').executescript('delete from rows'); assert os.path.islink('weights')")


async def test_a_stored_version_keeps_its_read_only_folder(load):
    with pytest.raises(ModelFailed, match="PermissionError"):
        await load("os.mkdir('uploads')", is_writable=False)


async def test_code_that_refuses_symbolic_links_still_loads(load):
    await load("os.open('weights', os.O_RDONLY | os.O_NOFOLLOW)")
    with pytest.raises(ModelFailed, match="ZeroDivisionError"):
        await load("os.mkdir('uploads'); 1 / 0")


async def test_onnx_finds_its_large_external_data_in_a_writable_folder(load, tmp_path):
    weights = onnx.numpy_helper.from_array(numpy.arange(20_000.0), "w")
    model = onnx.helper.make_model(onnx.helper.make_graph([], "g", [], [], [weights]))
    onnx.save(model, tmp_path / "cache/m.onnx", save_as_external_data=True, location="data")
    await load("import onnx; os.mkdir('uploads'); onnx.load('m.onnx')")


async def test_the_disk_limit_counts_what_the_code_writes_and_not_the_copies(load, tmp_path):
    (tmp_path / "cache/table.py").write_bytes(b"#" * 2_000_000)
    limits = Limits(disk_bytes=1_000_000)
    await load("while time.process_time() < 1.5: pass", limits=limits)
    with pytest.raises(ModelFailed, match="sandbox_disk"):
        await load("Path('logs/big').write_bytes(bytes(1_500_000))\nwhile True: pass", limits=limits)
