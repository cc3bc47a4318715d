"""A temporary cluster leaves nothing behind, however its program ends."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient

import idunno
from tests.cluster.harness import until

pytestmark = pytest.mark.cluster


@pytest.fixture
def leftovers(tmp_path, monkeypatch):
    """The files, and the processes that name this folder or work below it."""
    folder = tmp_path / "temporary"
    folder.mkdir()
    tempfile.gettempdir()  # this process keeps its own
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setenv("IDUNNO_HOME", str(folder / "home"))

    def find():
        found = list(folder.iterdir())
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if bytes(folder) in (process / "cmdline").read_bytes() + bytes((process / "cwd").readlink()):
                    found.append(process)
        return found

    return find


def descendants(pid, without=()):
    """The processes below `pid`, except its children in `without` and those below them."""
    children = [int(one) for path in Path(f"/proc/{pid}/task").glob("*/children") for one in path.read_text().split()]
    children = [child for child in children if child not in without]
    return [*children, *(one for child in children for one in descendants(child))]


async def test_two_clusters_in_a_running_loop_are_apart_and_end_with_an_exception(leftovers):
    before = descendants(os.getpid())
    with suppress(ZeroDivisionError), idunno.local_cluster() as first, idunno.local_cluster(2) as second:
        first.deploy("iris", "example:iris")
        assert (second.models(), len(second.members())) == ([], 2)
        assert len(leftovers()) >= 5
        # The browser and the servers of other tests may start processes meanwhile.
        started = descendants(os.getpid(), without=before)
        assert len(started) >= 5
        raise ZeroDivisionError
    assert leftovers() == []
    assert [pid for pid in started if Path(f"/proc/{pid}").exists()] == []


def test_ctrl_c_during_the_start_leaves_nothing(leftovers):
    code = "import idunno\nwith idunno.local_cluster(): input()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as program:
        until(lambda: any("idunno-cluster" in path.name for path in leftovers()) or None, "its folder")
        program.send_signal(signal.SIGINT)
        program.wait(60)
    assert leftovers() == []


@pytest.mark.lengthy
def test_the_example_notebook_runs_and_a_killed_kernel_leaves_nothing(leftovers, tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    notebook = nbformat.read(Path(__file__).parents[3] / "examples" / "churn.ipynb", 4)
    assert notebook.cells.pop().source == "cluster.close()"
    client = NotebookClient(notebook, timeout=120, shutdown_kernel="immediate")
    with client.setup_kernel():
        for index, cell in enumerate(notebook.cells):
            client.execute_cell(cell, index)
        assert leftovers()
        os.kill(client.km.provisioner.pid, signal.SIGKILL)
    assert "'label': 'leaves'" in notebook.cells[-2].outputs[0].data["text/plain"]
    until(lambda: not leftovers() or None, "the cluster's end")
