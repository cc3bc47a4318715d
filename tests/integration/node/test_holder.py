# Who runs a node's directory is proved, and nobody else is ever signalled: the number in `node.pid`
# alone proves nothing.
from __future__ import annotations

import fcntl
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from idunno.base.errors import Conflict
from idunno.node.admin import up_and_down
from idunno.node.directory import identity
from idunno.node.directory.holder import Holder, find_holder, running_nodes, signal_holder
from idunno.node.directory.identity import DirectoryLock, Identity, new_node_id, running_pid, write_identity

HOLD = (
    "import sys; from pathlib import Path; from idunno.node.directory.identity import DirectoryLock\n"
    "lock = DirectoryLock(Path(sys.argv[1])); lock.take(); print('taken', flush=True); sys.stdin.read()"
)
LOOK = (
    "import sys; from pathlib import Path; from idunno.node.directory.holder import find_holder\n"
    "print(find_holder(Path(sys.argv[1])))"
)
NAMESPACE = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--mount-proc")

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a program that says one line and then waits; ends all of them."""
    processes = []

    def started(*words: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        processes.append(process)
        assert process.stdout is not None
        assert process.stdout.readline() == "taken\n"
        return process

    yield started
    for process in processes:
        process.communicate()  # the end of its input ends it


@pytest.fixture
def bystander(start: Start) -> subprocess.Popen[str]:
    """A process that has nothing to do with any node."""
    return start(sys.executable, "-c", "import sys; print('taken', flush=True); sys.stdin.read()")


def namespace() -> tuple[str, ...]:
    """Before a command: processes are counted anew there, as in a container."""
    if shutil.which("unshare") is None or subprocess.run([*NAMESPACE, "true"], capture_output=True).returncode != 0:
        pytest.skip("no process namespace can be made here")
    return NAMESPACE


@pytest.mark.slow
def test_nodes_that_run_here_are_found(tmp_path: Path, start: Start, bystander: subprocess.Popen[str]) -> None:
    for name in ("a", "b", "stopped"):
        (tmp_path / name).mkdir()
    start(sys.executable, "-c", HOLD, str(tmp_path / "a"))
    start(sys.executable, "-c", HOLD, str(tmp_path / "b"))
    (tmp_path / "stopped" / "node.pid").write_text(f"{bystander.pid}\n")
    assert [node for node in running_nodes() if node.parent == tmp_path] == [tmp_path / "a", tmp_path / "b"]


def test_a_stale_number_is_no_process(tmp_path: Path, bystander: subprocess.Popen[str]) -> None:
    (tmp_path / "node.pid").write_text(f"{bystander.pid}\n")
    assert find_holder(tmp_path) is None
    assert not signal_holder(tmp_path, bystander.pid, signal.SIGKILL)
    assert bystander.poll() is None


@pytest.mark.slow
def test_the_holder_is_found_although_the_file_names_another(
    tmp_path: Path, start: Start, bystander: subprocess.Popen[str]
) -> None:
    """As of a node in a container, whose own number is another one there."""
    holder = start(sys.executable, "-c", HOLD, str(tmp_path))
    for text in (f"{bystander.pid}\n", "", "no number"):
        (tmp_path / "node.pid").write_text(text)
        assert find_holder(tmp_path) == Holder(holder.pid)
    assert not signal_holder(tmp_path, bystander.pid, signal.SIGKILL)
    assert signal_holder(tmp_path, holder.pid, signal.SIGTERM)
    assert (holder.wait(10), bystander.poll()) == (-signal.SIGTERM, None)


@pytest.mark.slow
def test_a_python_without_pidfd_signals_all_the_same(
    tmp_path: Path, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    holder = start(sys.executable, "-c", HOLD, str(tmp_path))
    assert signal_holder(tmp_path, holder.pid, signal.SIGTERM)
    assert holder.wait(10) == -signal.SIGTERM


def test_who_looks_is_not_taken_for_the_node(tmp_path: Path, start: Start) -> None:
    """Two that look at the same time hold the lock together."""
    look = (
        "import fcntl, sys; file = open(sys.argv[1] + '/node.pid'); fcntl.flock(file, fcntl.LOCK_SH)\n"
        "print('taken', flush=True); sys.stdin.read()"
    )
    (tmp_path / "node.pid").write_text("1\n")
    start(sys.executable, "-c", look, str(tmp_path))
    assert find_holder(tmp_path) is None


@pytest.mark.slow
def test_a_node_outside_is_known_to_run_and_is_no_process_of_a_container(tmp_path: Path, start: Start) -> None:
    inside = namespace()
    start(sys.executable, "-c", HOLD, str(tmp_path))
    (tmp_path / "node.pid").write_text("1\n")  # there is a process of that number inside
    seen = subprocess.run([*inside, sys.executable, "-c", LOOK, str(tmp_path)], capture_output=True, text=True)
    assert seen.stdout == "Holder(pid=None)\n", seen.stderr


@pytest.mark.slow
def test_a_node_in_a_container_is_found_from_outside(tmp_path: Path, start: Start) -> None:
    start(*namespace(), sys.executable, "-c", HOLD, str(tmp_path))
    found = running_pid(tmp_path)
    assert found not in (None, int((tmp_path / "node.pid").read_text()))


@pytest.fixture
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A cluster whose node n1 runs where no process can be seen."""
    node = tmp_path / "cluster" / "n1"
    node.mkdir(parents=True)
    write_identity(node, Identity(1, "ab" * 16, new_node_id()))
    monkeypatch.setattr("idunno.node.directory.holder._verified", lambda path, recorded: None)
    return node


@pytest.mark.slow
def test_what_runs_elsewhere_is_neither_ended_nor_deleted(elsewhere: Path, start: Start) -> None:
    holder = start(sys.executable, "-c", HOLD, str(elsewhere))
    cluster = elsewhere.parent
    answer = {"stopped": 0, "killed": 0, "purged": False, "directory": str(cluster), "nodes": 1, "elsewhere": ["n1"]}
    answer["warnings"] = []
    assert up_and_down.down(cluster) == answer
    assert up_and_down.down(cluster, purge=True) == answer
    assert (holder.poll(), (elsewhere / identity.IDENTITY_FILE).exists()) == (None, True)


def test_a_node_that_runs_elsewhere_is_not_started_here(
    elsewhere: Path, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It hung for ever without a word."""
    monkeypatch.setattr(identity, "LOCK_WAIT_S", 0.0)
    start(sys.executable, "-c", HOLD, str(elsewhere))
    with pytest.raises(Conflict, match=r"is already running, in a container, .*: stop it there first"):
        DirectoryLock(elsewhere).take()


def test_the_lock_is_taken_once_who_looks_has_looked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    looks = os.open(tmp_path / "node.pid", os.O_RDWR | os.O_CREAT)
    fcntl.flock(looks, fcntl.LOCK_SH)
    monkeypatch.setattr("time.sleep", lambda seconds: os.close(looks))
    lock = DirectoryLock(tmp_path)
    lock.take()
    assert running_pid(tmp_path) == os.getpid()
    lock.release()
