"""Hosts in network namespaces of their own, each with a node, and the faults that hit them."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import psutil

CLONE_NEWNET = 0x40000000
CLIENT = "10.77.0.100"
NODE_PORT, HTTP_PORT = 7400, 8443
OUTAGE_S = 15
NOBODY = "02:00:00:00:00:01"
"""An Ethernet address that no host has."""
KINDS = {"idunno.gateway.process": "gateway", "idunno.runner": "model"}


def until(condition: Callable[[], object], what: str, timeout_s: float = 120) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"after {timeout_s} s still waiting for {what}")
        time.sleep(0.25)


def ip(*commands: str, prefix: tuple[str, ...] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def enter_private_network() -> None:
    """Move this thread, and all that it starts, into a network with only a bridge for the hosts."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "network namespaces need root")
    ip("link set lo up", "link add hub type bridge", f"addr add {CLIENT}/24 dev hub", "link set hub up")


def kind_of(process: psutil.Process) -> str:
    words = " ".join(process.cmdline())
    return next((kind for module, kind in KINDS.items() if module in words), "other")


def send(processes: list[psutil.Process], number: int) -> None:
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


def is_alive(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


class Host:
    def __init__(self, number: int, folder: Path, program: Path) -> None:
        self.name, self.ip, self.program = f"n{number}", f"10.77.0.{number}", program
        self.directory, self.address = folder / self.name, f"{self.ip}:{NODE_PORT}"
        self.url = f"https://{self.ip}:{HTTP_PORT}"
        self.node: psutil.Popen | None = None
        # The namespace lives as long as `cat`, which ends with this program.
        self._holder = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE)
        namespace, ours = f"/proc/{self._holder.pid}/ns/net", os.readlink("/proc/thread-self/ns/net")
        until(lambda: os.readlink(namespace) != ours, "a network namespace")
        self._inside = ("nsenter", f"--net={namespace}")
        ip(
            f"link add {self.name} type veth peer name eth0 netns {self._holder.pid}",
            f"link set {self.name} master hub up",
        )
        ip("link set lo up", f"addr add {self.ip}/24 dev eth0", "link set eth0 up", prefix=self._inside)

    def run(self, *words: object) -> dict:
        command = [*self._inside, self.program, *map(str, words), "--json"]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=120).stdout)

    def create(self, *words: str) -> dict:
        """`words` are those of `idunno init` or `idunno join`."""
        response = self.run(*words, "--dir", self.directory, "--name", self.name, "--listen", self.address)
        self.configure("http", f"{self.ip}:{HTTP_PORT}")
        return response

    def configure(self, key: str, value: str) -> None:
        settings = self.directory / "node.toml"
        others = re.sub(rf"(?m)^{key} = .*\n", "", settings.read_text())
        settings.write_text(f'{key} = "{value}"\n{others}')

    def start(self) -> None:
        command = [*self._inside, self.program, "node", "run", "--dir", self.directory]
        with self.directory.with_suffix(".out").open("ab") as out:
            self.node = psutil.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)

    def processes(self, kind: str = "") -> list[psutil.Process]:
        found = []
        for child in self.node.children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                found += [child] if kind in ("", kind_of(child)) else []
        return found

    def end(self, number: int) -> list[int]:
        """Returns the ids of the processes that outlived the node."""
        children = self.processes()
        self.node.send_signal(number)
        self.node.wait(90)
        deadline = time.monotonic() + 10
        while (left := list(filter(is_alive, children))) and time.monotonic() < deadline:
            time.sleep(0.1)
        send(left, signal.SIGKILL)
        return [process.pid for process in left]

    def freeze(self, processes: list[psutil.Process]) -> None:
        send(processes, signal.SIGSTOP)
        try:
            time.sleep(OUTAGE_S)
        finally:
            send(processes, signal.SIGCONT)

    def partition(self, others: list[Host]) -> None:
        """Silently drop all packets from and to the other nodes. Clients still reach this one."""
        links = [(self, other) for other in others] + [(other, self) for other in others]
        for sender, receiver in links:
            ip(f"neigh replace {receiver.ip} lladdr {NOBODY} dev eth0 nud permanent", prefix=sender._inside)
        try:
            time.sleep(OUTAGE_S)
        finally:
            for sender, receiver in links:
                ip(f"neigh del {receiver.ip} dev eth0", prefix=sender._inside)

    def usage(self) -> dict[str, dict[str, float]]:
        """Resident memory, threads and open files, by kind of process."""
        totals: dict[str, dict[str, float]] = {}
        for process in (self.node, *self.processes()):
            with contextlib.suppress(psutil.NoSuchProcess):
                used = {
                    "mb": process.memory_info().rss / 1e6,
                    "threads": process.num_threads(),
                    "files": process.num_fds(),
                }
                total = totals.setdefault("node" if process is self.node else kind_of(process), {})
                for name, value in (used | {"processes": 1}).items():
                    total[name] = round(total.get(name, 0) + value, 1)
        return totals
