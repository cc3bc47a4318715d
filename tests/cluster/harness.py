# Real clusters of processes on loopback, for tests that kill for real.
#
# Rule 1: every wait is for a condition, with a deadline that names what was waited for.
# Rule 2: a cluster is gone when its test ends, whatever happened.
# Rule 3: what tests ask again and again runs here and not in a process of its own: a hundred starts
#         of Python would take the time of the nodes.
from __future__ import annotations

import contextlib
import io
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import patch

from idunno.cli.common.running import run
from idunno.cli.root import cli
from idunno.node.admin import up_and_down
from idunno.node.admin.background import open_output, spawn
from idunno.node.directory.config import change_setting, load_config
from idunno.node.directory.holder import find_holder
from idunno.node.directory.identity import BOOT_FILE, running_pid
from idunno.sandbox.containers.podman import remove_all
from tests.cluster import forks

TOP = Path(__file__).parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "idunno-tests")
"""What tests build once, and share between runs."""
DIGITS = TOP / "examples" / "digits"
COMMAND_TIMEOUT_S = 60.0
LOOKS: Final = {"assignments", "jobs", "ls", "members", "models", "rates", "repair", "status", "versions", "where"}
IN_PROCESS: Final = LOOKS | {"delete", "down", "get", "put", "retain", "scrub", "token", "trash", "up", "upgrade"}
"""What `Cluster.json` runs without a process. `Cluster.command` always has one."""
WARM_NODES_MAX: Final = 1
"""Larger clusters of tests keep no processes ready for models, because most never get a model."""

_NODE_AHEAD = """
import runpy, sys, time
ahead_s, now, now_ns = int(sys.argv.pop(1)), time.time, time.time_ns
time.time, time.time_ns = lambda: now() + ahead_s, lambda: now_ns() + ahead_s * 10**9
runpy.run_module("idunno.node", run_name="__main__", alter_sys=True)
"""


def _port_blocks() -> Iterator[int]:
    """Below the ports that the system gives to outgoing connections (32,768 and up), an equal part
    for each test process. Each run begins somewhere else in it."""
    processes = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1))
    size = 20_000 // processes
    first = 12_000 + size * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    blocks = range(first, first + size - 128, 16)
    return itertools.islice(itertools.cycle(blocks), os.getpid() * 13 % len(blocks), None)


_next_port = _port_blocks()


def refuses(address: str) -> bool:
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) != 0


def free_ports(count: int) -> int:
    """The first of `count` ports in a row that nobody uses."""
    for first in _next_port:
        try:
            for port in range(first, first + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(socket.AF_INET, kind) as probe:
                        probe.bind(("127.0.0.1", port))
            return first
        except OSError:
            continue
    raise AssertionError("unreachable")


def listens(directory: Path) -> bool:
    """Whether the node in `directory` takes connections: its socket is there a moment earlier."""
    with socket.socket(socket.AF_UNIX) as it:
        return it.connect_ex(str(directory / "node.sock")) == 0


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def until[T](condition: Callable[[], T | None], what: str, *, timeout_s: float = 30.0) -> T:
    """The first true value of `condition`, asked again and again until then."""
    began = time.monotonic()
    end = began + timeout_s
    while True:
        found = condition()
        if found:
            return found
        assert time.monotonic() < end, f"after {timeout_s} s still waiting for {what}"
        time.sleep(min(0.25, 0.05 + (time.monotonic() - began) / 5))  # each look takes time of the nodes


def stored_files(*folders: Path) -> Iterator[tuple[Path, bytes]]:
    """All files below these, each with its content. A running node may remove some meanwhile."""
    for top in folders:
        for folder, _, names in os.walk(top):
            for path in filter(Path.is_file, (Path(folder, name) for name in names)):
                with contextlib.suppress(FileNotFoundError):
                    yield path, path.read_bytes()


def files_with(text: str, *folders: Path) -> list[Path]:
    return [path for path, content in stored_files(*folders) if text.encode() in content]


def fork_node(
    node: Path, args: list[str], env: Mapping[str, str], cwd: str, out: int, err: int, *, real_children: bool = False
) -> forks.Forked:
    """Each boot of a node comes from another server, so that it draws new random values."""
    boots = int((node / BOOT_FILE).read_text()) if (node / BOOT_FILE).exists() else 0
    children = None if real_children else forks.server(forks.CHILD)
    process = forks.Forked(forks.server(forks.NODE, boots), args, env, cwd, {1: out, 2: err}, children)
    assert process.pid
    return process


class CommandFailed(Exception):
    def __init__(self, words: tuple[str, ...], done: subprocess.CompletedProcess[str]) -> None:
        super().__init__(f"idunno {' '.join(words)}: exit {done.returncode}: {done.stderr.strip()[-2000:]}")
        self.status, self.error = done.returncode, done.stderr


class Cluster:
    """A cluster of `idunno up` in a directory of its own. Use as a context manager.

    `real_children`: its nodes start a new interpreter for each process (forks/children.py).
    """

    def __init__(self, nodes: int, *, real_children: bool = False) -> None:
        self.nodes, self.real_children = nodes, real_children
        self.directory = Path(tempfile.mkdtemp(prefix="idunno-test-"))
        self.home = self.directory / "home"
        self.port = free_ports(nodes + 4)

    def __enter__(self) -> Cluster:
        try:
            self.up()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for name in self.names():
            self.kill(name, missing_ok=True)
        if os.environ.get("IDUNNO_TEST_KEEP"):
            sys.stderr.write(f"kept: {self.directory}\n")
        else:
            if os.geteuid() != 0:
                for name in self.names():
                    remove_all(self.directory / name)
            shutil.rmtree(self.directory, ignore_errors=True)

    def names(self) -> list[str]:
        return [f"n{i + 1}" for i in range(self.nodes)]

    def environment(self, where: str | None = None) -> dict[str, str]:
        return {**os.environ, "IDUNNO_CLUSTER": where or str(self.directory), "IDUNNO_HOME": str(self.home)}

    def run(
        self, *words: str, timeout_s: float = COMMAND_TIMEOUT_S, where: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run `idunno WORDS` to its end, whatever its exit status."""
        if forks.is_enabled():
            return forks.run(words, self.environment(where), timeout_s + 30)
        return subprocess.run(
            [sys.executable, "-m", "idunno", *words],
            env=self.environment(where),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s + 30,
            check=False,
        )

    def command(self, *words: str, timeout_s: float = COMMAND_TIMEOUT_S, where: str | None = None) -> str:
        """Run `idunno WORDS` and return its standard output. Raises CommandFailed."""
        done = self.run(*words, timeout_s=timeout_s, where=where)
        if done.returncode != 0:
            raise CommandFailed(words, done)
        return done.stdout

    def json(self, *words: str, timeout_s: float = COMMAND_TIMEOUT_S, where: str | None = None) -> Any:
        asked = (*words, "--json", "--timeout", str(timeout_s))
        # Standard output is the whole process's, so only one thread may take it.
        if words[0] in IN_PROCESS and threading.current_thread() is threading.main_thread():
            return json.loads(self.look(*asked, where=where))
        return json.loads(self.command(*asked, timeout_s=timeout_s, where=where))

    def look(self, *words: str, where: str | None = None) -> str:
        """As `command`, without a process."""
        output, errors = io.TextIOWrapper(io.BytesIO(), encoding="utf-8"), io.StringIO()
        with (
            patch.dict(os.environ, self.environment(where)),
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(errors),
        ):
            status = run(list(words), cli)
        if status != 0:
            raise CommandFailed(words, subprocess.CompletedProcess(words, status, "", errors.getvalue()))
        output.seek(0)
        return output.read()

    def start(self, *words: str) -> subprocess.Popen[str]:
        """Run `idunno WORDS` in the background."""
        return subprocess.Popen(
            [sys.executable, "-m", "idunno", *words],
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def configure(self, *names: str, **settings: Any) -> None:
        """Change node.toml of these nodes, or of all. It also works before the first start."""
        self.real_children |= "model_memory" in settings  # a forked one has pandas, and so is larger
        if not (self.directory / "n1").exists():
            with patch.object(up_and_down, "WARM_NODES_MAX", WARM_NODES_MAX):
                up_and_down._make(self.directory, self.nodes, self.port, None, ())
        for name, setting in itertools.product(names or self.names(), settings):
            change_setting(self.directory / name, setting, settings[setting])

    def up(self) -> Any:
        starter = contextlib.nullcontext(SimpleNamespace(start=self.spawn))
        with patch.multiple(up_and_down, WARM_NODES_MAX=WARM_NODES_MAX, NodeForks=lambda directory: starter):
            return self.json("up", "--nodes", str(self.nodes), "--dir", str(self.directory), "--port", str(self.port))

    def spawn(self, node: Path) -> subprocess.Popen[bytes] | forks.Forked:
        """How `up` starts a node here: with this process's variables of that moment."""
        return self._fork(node, ["--quiet"], os.environ, "/") if forks.is_enabled() else spawn(node)

    def _fork(self, node: Path, options: list[str], env: Mapping[str, str], cwd: str) -> forks.Forked:
        args = ["idunno.node", *options, "--dir", str(node)]
        with open_output(node) as log:
            return fork_node(node, args, env, cwd, log.fileno(), log.fileno(), real_children=self.real_children)

    def down(self) -> Any:
        return self.json("down", "--dir", str(self.directory))

    def start_node(self, name: str, release: Path = TOP, *, ahead_s: int = 0) -> None:
        """Start the process of one node, of this release or of one that is unpacked elsewhere; its
        wall clock may be ahead."""
        program = ["-c", _NODE_AHEAD, str(ahead_s)] if ahead_s else ["-m", "idunno.node"]
        if forks.is_enabled() and release == TOP and not ahead_s:
            self._fork(self.directory / name, [], self.environment(), str(TOP))
            return
        with open(self.directory / name / "logs" / "stderr.log", "ab") as output:
            subprocess.Popen(
                [sys.executable, *program, "--dir", str(self.directory / name)],
                env={**self.environment(), "PYTHONPATH": str(release)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                cwd=release,
            )

    def pid(self, name: str) -> int:
        pid = running_pid(self.directory / name)
        assert pid is not None, f"{name} does not run"
        return pid

    def kill(self, name: str, *, missing_ok: bool = False) -> None:
        """kill -9, and wait until the process is gone."""
        pid = running_pid(self.directory / name)
        if pid is None:
            assert missing_ok, f"{name} does not run"
            return
        os.kill(pid, signal.SIGKILL)

        def has_ended() -> bool:
            """While its last threads end, it has no pid that can be proved, but still the lock."""
            holder = find_holder(self.directory / name)
            return holder is None or holder.pid not in (None, pid)

        until(has_ended, f"the end of {name}")

    def until_ports_are_free(self, name: str) -> None:
        """The gateway of a killed node holds its HTTP ports a moment longer."""
        until(lambda: up_and_down.port_problem(load_config(self.directory / name)) is None, f"the ports of {name}")

    def living(self) -> list[str]:
        return [name for name in self.names() if running_pid(self.directory / name) is not None]

    def members(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = self.json("members")
        return found

    def scheduler(self) -> str:
        """The name of the current scheduler, once there is one."""

        def look() -> str | None:
            names = [member["name"] for member in self.members() if member["role"] == "scheduler"]
            return names[0] if names and names[0] in self.living() else None

        return until(look, "a scheduler")

    def job(self, job: str) -> dict[str, Any]:
        found = [row for row in self.json("jobs", "--all") if row["job"] == job]
        assert found, f"job {job} is not listed"
        row: dict[str, Any] = found[0]
        return row

    def resident_mb(self, name: str) -> float:
        for line in Path(f"/proc/{self.pid(name)}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) / 1024
        raise AssertionError("no VmRSS")
