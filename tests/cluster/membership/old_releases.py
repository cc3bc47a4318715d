"""Clusters with nodes of an older release, which is taken from the repository's history."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import idunno
from idunno.base.errors import IdunnoError
from idunno.base.version import VERSION
from idunno.node.directory.identity import running_pid
from tests.cluster.harness import CACHE, TOP, Cluster, until

PREVIOUS, PREVIOUS_COMMIT = "0.8.0", "c97b74ba334838391a1f6590f4a4f8e68b633924"
RELEASES = CACHE / "releases"


def git(*words: str) -> bytes:
    done = subprocess.run(["git", "-C", str(TOP), *words], capture_output=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"no history to take an older release from: {done.stderr.decode().strip()[:200]}")
    return done.stdout


def old_release(commit: str) -> Path:
    """The older release, unpacked. Tests share it, with the bytecode that its processes write."""
    directory = RELEASES / git("rev-parse", commit).decode().strip()
    RELEASES.mkdir(parents=True, exist_ok=True)
    with open(RELEASES / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            unfinished = tempfile.mkdtemp(dir=RELEASES)
            subprocess.run(["tar", "-x", "-C", unfinished], input=git("archive", commit, "idunno"), check=True)
            # Or each node of its first cluster would compile the same modules.
            subprocess.run([sys.executable, "-c", "import idunno.node.process"], cwd=unfinished, check=True)
            os.rename(unfinished, directory)
    return directory


class Mixed(Cluster):
    """Nodes of two releases; commands are the new one's."""

    def __init__(self, nodes: int, old: Path, old_python: str = sys.executable) -> None:
        super().__init__(nodes)
        self.old, self.old_python = old, old_python

    def up(self) -> object:
        """By the old release."""
        place = ("--dir", str(self.directory), "--port", str(self.port))
        return self.old_command("up", "--nodes", str(self.nodes), *place)

    def old_command(self, *words: str, timeout_s: float = 90) -> str:
        return self._run_old("-m", "idunno", *words, timeout_s=timeout_s)

    def old_call(self, function: Callable[..., object], *arguments: object) -> None:
        """Call it with a client of the old release, and the arguments as text."""
        name = function.__name__
        code = f"import sys, idunno\nfrom {function.__module__} import {name}\n"
        code += f"with idunno.connect() as client: {name}(client, *sys.argv[1:])"
        self._run_old("-c", code, *map(str, arguments), timeout_s=180)

    def _run_old(self, *words: str, timeout_s: float) -> str:
        environment = {**self.environment(), "PYTHONPATH": f"{self.old}:{TOP}"}
        done = subprocess.run(
            [self.old_python, *words],
            env=environment,
            cwd=self.old,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def restart(self, name: str, release: Path) -> None:
        """As an operator does: stop it, install, start it."""
        self.stop(name)
        self.start_node(name, release)
        self.until_whole(name, release)

    def restart_all(self, release: Path) -> None:
        """The way from a release before the previous one."""
        for name in self.names():
            self.stop(name)
        for name in self.names():
            self.start_node(name, release)
        for name in self.names():
            self.until_whole(name, release)

    def stop(self, name: str) -> None:
        if (pid := running_pid(self.directory / name)) is not None:
            os.kill(pid, signal.SIGTERM)
        until(lambda: running_pid(self.directory / name) is None, f"the end of {name}")

    def until_whole(self, name: str, release: Path) -> None:
        def is_whole_at(asked: str) -> bool:
            try:
                with idunno.connect(str(self.directory / asked), timeout_s=5.0) as node:
                    members, status = node.members(), node.status()
            except IdunnoError, OSError:
                return False
            releases = {member.name: member.version for member in members if member.state == "active"}
            if len(releases) < self.nodes or status.scheduler is None or status.recovering:
                return False
            # A node is active before it has caught up and written its release to the roster.
            return (releases[name] == VERSION) == (release == TOP)

        for asked in (name, *(other for other in self.names() if other != name)):
            until(partial(is_whole_at, asked), f"a whole cluster at {asked} after the restart of {name}")

    def led_by(self, names: list[str], release: Path) -> None:
        """Restart the leader, as the release it is, until one of these leads."""
        for _ in range(6):
            with idunno.connect(str(self.directory)) as cluster:
                leader = until(lambda: cluster.status().scheduler, "a scheduler")
            if leader in names:
                return
            self.restart(leader, release)
        raise AssertionError(f"none of {names} leads")
