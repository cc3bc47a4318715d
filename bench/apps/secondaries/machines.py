"""A cluster whose nodes have a network namespace each, and the faults that hit them.

A node serves HTTP on its own loopback, so clients still reach one that is cut off.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from bench.jobs.datasets.network import Host
from bench.support.online_load import ROOT, family
from idunno.node.directory.config import change_setting
from idunno.sandbox.volumes.layout import DISCARDED, SANDBOXES, VOLUMES
from tests.cluster.harness import Cluster, CommandFailed, listens, until

HTTP = ("127.0.0.1", 8000)
PATIENCE_S = 300.0
HELPERS = {"sender": "secondary.sender", "receiver": "secondary.receiver", "gateway": "gateway.process"}
"""A part of the command line of each."""


class Roles(NamedTuple):
    holder: str
    secondary: str | None


def send(processes: Iterable[int], number: int) -> None:
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process, number)


def has_ended(process: int) -> bool:
    try:
        return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except FileNotFoundError, ProcessLookupError:
        return True


def command_line(process: int) -> str:
    try:
        return Path(f"/proc/{process}/cmdline").read_text()
    except FileNotFoundError, ProcessLookupError:
        return ""


class Site(Cluster):
    """It starts on the checkout `release`. With `in_memory`, each node has a disk of its own."""

    def __init__(self, hosts: list[Host], release: Path = ROOT, *, in_memory: bool = False) -> None:
        super().__init__(len(hosts))
        self.hosts = dict(zip(self.names(), hosts, strict=True))
        self.release, self._in_memory = release, in_memory
        self.serving: list[str] = []
        """The nodes that clients may use. Their threads read it, so it is replaced, not changed."""

    def up(self) -> None:
        first, *others = self.names()
        self._create(first, "init")
        for name in others:
            token = json.loads(self.command("token", "new", "--role", "node", "--json"))["token"]
            self._create(name, "join", f"{self.hosts[first].ip}:7400", "--token", token)
        self.until_healthy()

    def _create(self, name: str, *words: str) -> None:
        folder = self.directory / name
        if self._in_memory:
            folder.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g,mode=700", "disk", folder], check=True)
        self.command(
            *words, "--dir", str(folder), "--name", name, "--listen", f"{self.hosts[name].ip}:7400", where=name
        )
        change_setting(folder, "http", "{}:{}".format(*HTTP))
        self.boot(name)
        self.command("status", "--wait", "60")

    def __exit__(self, *_: object) -> None:
        self.serving = []
        for name in self.living():
            self._kill_all(name)
        for name in self.names():
            self.hosts[name].connect()
            if (self.directory / name).is_mount():
                subprocess.run(["umount", "--lazy", self.directory / name], check=True)
        super().__exit__()

    def run(self, *words: str, timeout_s: float = 0, where: str | None = None) -> subprocess.CompletedProcess[str]:
        """On the machine of the node `where`, or of any that serves."""
        name, command = where or self.serving[0], [sys.executable, "-m", "idunno", *words]
        variables = self.environment(str(self.directory / name))
        with self.hosts[name].inside():
            return subprocess.run(
                command, cwd=self.release, env=variables, input="", capture_output=True, text=True, check=False
            )

    def look(self, *words: str, where: str | None = None) -> str:
        name = where or self.serving[0]
        with self.hosts[name].inside():
            return super().look(*words, where=str(self.directory / name))

    def roles(self) -> dict[str, Roles]:
        """By app. It is empty while the cluster has no scheduler."""
        try:
            volumes = json.loads(self.look("volume", "ls", "--json"))
        except CommandFailed:
            return {}
        return {one["model"]: Roles(one["node"], one["secondary"]) for one in volumes}

    def until_paired(self, apps: Collection[str]) -> dict[str, Roles]:
        """Waits until each app has a holder and a secondary among the nodes that serve."""

        def paired() -> dict[str, Roles] | None:
            roles = self.roles()
            return roles if all(app in roles and set(roles[app]) <= set(self.serving) for app in apps) else None

        try:
            return until(paired, "a secondary", timeout_s=PATIENCE_S)
        except AssertionError as error:
            raise SystemExit(f"FAILED: {error}\n{self.look('volume', 'ls', '--json')}") from None

    def until_healthy(self) -> None:
        def is_complete() -> bool:
            return [member["state"] for member in self.members()] == ["active"] * self.nodes

        until(is_complete, "all members", timeout_s=PATIENCE_S)
        self.look("status", "--wait", str(PATIENCE_S))

    def processes(self, word: str = "") -> list[int]:
        """Those of all nodes whose command line has this word."""
        return [one for name in self.living() for one in family(self.pid(name)) if word in command_line(one)]

    def boot(self, name: str, release: Path | None = None) -> None:
        self.hosts[name].connect()
        (self.directory / name / "logs").mkdir(exist_ok=True)
        with self.hosts[name].inside():
            self.start_node(name, release or self.release)
            until(lambda: listens(self.directory / name) and self._is_ready(), name, timeout_s=PATIENCE_S)
        self.admit(name)

    def _is_ready(self) -> bool:
        with suppress(OSError), urllib.request.urlopen("http://{}:{}/readyz".format(*HTTP), timeout=5):
            return True
        return False

    def admit(self, name: str) -> None:
        self.serving = sorted({*self.serving, name})

    def withdraw(self, name: str) -> None:
        """As a load balancer does."""
        self.serving = [other for other in self.serving if other != name]

    def stop(self, name: str) -> None:
        node = self.pid(name)
        os.kill(node, signal.SIGTERM)
        until(lambda: has_ended(node), f"the end of {name}", timeout_s=PATIENCE_S)

    def lose(self, name: str, *, silently: bool) -> None:
        """Kills all its processes. `silently`: no connection is closed, as after a power cut."""
        if silently:
            self.hosts[name].disconnect()
        self._kill_all(name)

    def wipe(self, name: str) -> None:
        """Deletes a lost node's volumes and secondaries. It keeps its log, to be back quickly."""
        for folder in (VOLUMES, SANDBOXES, DISCARDED):
            with suppress(FileNotFoundError):
                shutil.rmtree(self.directory / name / folder)

    @contextmanager
    def suspended(self, name: str) -> Iterator[None]:
        processes = self._suspend(name)
        try:
            yield
        finally:
            send(reversed(processes), signal.SIGCONT)  # the app wakes before the node that would end it

    @contextmanager
    def cut_off(self, name: str) -> Iterator[None]:
        self.hosts[name].disconnect()
        try:
            yield
        finally:
            self.hosts[name].connect()

    @contextmanager
    def full(self, name: str) -> Iterator[None]:
        """Needs `in_memory`."""
        folder = self.directory / name
        resize = ["mount", folder, "-o"]
        used = shutil.disk_usage(folder).used
        subprocess.run([*resize, f"remount,size={used + (1 << 20)}"], check=True)
        with suppress(OSError), open(folder / "ballast", "wb", buffering=0) as ballast:
            while True:  # until the disk refuses
                ballast.write(bytes(4096))
        try:
            yield
        finally:
            subprocess.run([*resize, "remount,size=4g"], check=True)

    def _suspend(self, name: str) -> list[int]:
        """Stops parents first, and looks again for children that were just starting."""
        node, stopped = self.pid(name), []
        while new := [process for process in family(node) if process not in stopped]:
            send(new, signal.SIGSTOP)
            stopped += new
        return stopped

    def _kill_all(self, name: str) -> None:
        processes = self._suspend(name)  # none may react to another's end
        self.withdraw(name)
        send(processes, signal.SIGKILL)
        until(lambda: all(map(has_ended, processes)), f"the end of the processes of {name}")
