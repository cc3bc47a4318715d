"""Machines with real links between them: a network namespace each, joined by `router.py`.

    with Network("a", "b", "c") as network:
        a, b, c = network.machines
        network.form_cluster(a, b, c)
        c.set_link(narrow(5))
        a.run("put", path, "name")

The namespaces have no name and no route to the outside, so each ends with its last process. The
machines share this one's files, including /sys, which therefore does not show their interfaces.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from idunno.node.directory.config import change_setting
from tests.cluster.harness import CommandFailed, listens, until
from tests.links.router import Direction, Link, Port, Router

PORT = 7400
INTERFACE = "eth0"
COMMAND_TIMEOUT_S = 120.0
FAST = Link()
LOSES_LARGE_PACKETS = Link(largest_bytes=1420)
"""As a tunnel does whose MTU the machines do not know."""

_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x4004_54CA, 0x0001, 0x1000  # linux/if_tun.h
_OWN_NAMESPACE = "/proc/thread-self/ns/net"


def narrow(mbit_per_s: float) -> Link:
    """A home line."""
    return Link(mbit_per_s, delay_s=0.01)


@contextlib.contextmanager
def _returning_to_own_namespace() -> Iterator[None]:
    with open(_OWN_NAMESPACE, "rb") as own:
        try:
            yield
        finally:
            os.setns(own, os.CLONE_NEWNET)


@dataclass(frozen=True)
class Finished:
    """A command that has ended."""

    returncode: int
    stdout: str
    stderr: str
    seconds: float


class Machine:
    """`outgoing.link` and `incoming.link` are the two directions of its link."""

    def __init__(self, name: str, address: str, folder: Path) -> None:
        self.name, self.address, self.listen = name, address, f"{address}:{PORT}"
        self.folder, self.directory = folder, folder / "node"
        self.outgoing, self.incoming = Direction(), Direction()
        self.variables = {"IDUNNO_HOME": str(folder / "home"), "no_proxy": "*"}
        """Its processes get these, and this process's other than idunno's own."""
        self._node: subprocess.Popen[str] | None = None
        self._children: list[subprocess.Popen[str]] = []
        folder.mkdir()
        with _returning_to_own_namespace():
            os.unshare(os.CLONE_NEWNET)
            self._namespace = os.open(_OWN_NAMESPACE, os.O_RDONLY)
            self.port = Port(os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK), self.outgoing, self.incoming)
            fcntl.ioctl(self.port.device, _TUNSETIFF, struct.pack("16sH22x", INTERFACE.encode(), _IFF_TUN | _IFF_NO_PI))
        self.ip("link set lo up")
        # With the usual 500 packets, it would drop some whenever the router waits for a core.
        self.ip(f"link set {INTERFACE} txqueuelen 10000 up")
        self.ip(f"address add {address}/24 dev {INTERFACE}")

    def __repr__(self) -> str:
        return self.name

    def set_link(self, link: Link) -> None:
        """For both directions."""
        self.outgoing.link = self.incoming.link = link

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets and processes that this thread creates meanwhile belong to this machine."""
        with _returning_to_own_namespace():
            os.setns(self._namespace, os.CLONE_NEWNET)
            yield

    def ip(self, words: str) -> None:
        with self.entered():
            subprocess.run(["ip", *words.split()], check=True)

    def sysctl(self, name: str, value: object) -> None:
        with self.entered():
            Path("/proc/sys", *name.split(".")).write_text(str(value))

    def environment(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if not name.startswith("IDUNNO_")} | self.variables

    def start(self, *words: object, output: Any = subprocess.PIPE) -> subprocess.Popen[str]:
        """Run `idunno WORDS` in the background."""
        with self.entered():
            process = subprocess.Popen(
                [sys.executable, "-m", "idunno", *map(str, words)],
                cwd=self.folder,
                env=self.environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                text=True,
                start_new_session=True,
            )
        self._children.append(process)
        return process

    def run(self, *words: object, timeout_s: float = COMMAND_TIMEOUT_S, check: bool = True) -> Finished:
        """Run `idunno WORDS` to its end. Raises CommandFailed if `check` is set and it fails, and
        TimeoutError if it does not end."""
        began_s = time.monotonic()
        process = self.start(*words)
        try:
            stdout, stderr = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            raise TimeoutError(f"{self}: {words} has no end in {timeout_s:.0f} s: {process.communicate()}") from None
        if check and process.returncode != 0:
            done = subprocess.CompletedProcess(words, process.returncode, stdout, stderr)
            raise CommandFailed(tuple(map(str, words)), done)
        return Finished(process.returncode, stdout, stderr, time.monotonic() - began_s)

    def json(self, *words: object, timeout_s: float = COMMAND_TIMEOUT_S, check: bool = True) -> Any:
        return json.loads(self.run(*words, "--json", timeout_s=timeout_s, check=check).stdout)

    def start_node(self, **settings: object) -> None:
        """Run the node that `init` or `join` has created in `directory`, with these settings."""
        for name, value in settings.items():
            change_setting(self.directory, name, value)
        self.variables["IDUNNO_CLUSTER"] = str(self.directory)
        with open(self.folder / "output", "a") as output:
            self._node = self.start("node", "run", "--dir", self.directory, output=output)

    def until_node_listens(self) -> None:
        until(lambda: listens(self.directory), f"the node of {self}", timeout_s=60)

    def kill_node(self) -> None:
        assert self._node is not None, f"{self} has no node"
        os.killpg(self._node.pid, signal.SIGKILL)
        self._node.wait()

    def log(self) -> list[dict[str, Any]]:
        """The lines of its node's log."""
        texts = [path.read_text() for path in sorted(self.directory.glob("logs/node*"))]
        return [json.loads(line) for text in texts for line in text.split("\n")[:-1]]  # the last may be unfinished

    def blocks(self) -> set[str]:
        """The names of its node's complete blocks."""
        return {path.name for path in self.directory.glob("blocks/*/*")}

    def close(self) -> None:
        """End its processes, with all that they have started."""
        for child in self._children:
            with child:
                child.kill()
        until(lambda: not self._kill_remaining(), f"the end of the processes of {self}")
        os.close(self.port.device)
        os.close(self._namespace)

    def _kill_remaining(self) -> bool:
        """Returns whether there was any. Only our descendants can be in the namespace."""
        namespace, has_found = os.fstat(self._namespace), False
        for path in Path("/proc").glob("[0-9]*"):
            # A process may end meanwhile, or be hidden even from root.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if int(path.name) != os.getpid() and os.path.samestat((path / "ns/net").stat(), namespace):
                    os.kill(int(path.name), signal.SIGKILL)
                    has_found = True
        return has_found


class Network:
    """Machines with these names, and fast links. Use as a context manager.

    IDUNNO_TEST_KEEP=1 keeps their folders.
    """

    def __init__(self, *names: str) -> None:
        self._names = names
        self.machines: list[Machine] = []

    def __enter__(self) -> Network:
        with contextlib.ExitStack() as stack:
            self.folder = Path(tempfile.mkdtemp(prefix="idunno-links-"))
            stack.callback(self._remove_folder)
            for number, name in enumerate(self._names, 1):
                self.machines.append(Machine(name, f"10.77.0.{number}", self.folder / name))
                stack.callback(self.machines[-1].close)
            self.router = Router({machine.address: machine.port for machine in self.machines})
            stack.callback(self.router.close)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def __getitem__(self, name: str) -> Machine:
        return self.machines[self._names.index(name)]

    def _remove_folder(self) -> None:
        if os.environ.get("IDUNNO_TEST_KEEP"):
            sys.stderr.write(f"kept: {self.folder}\n")
        else:
            shutil.rmtree(self.folder)

    def form_cluster(self, first: Machine, *others: Machine, **settings: object) -> None:
        """Start a node with these settings on each, and wait for health. `first` is the leader."""
        created = first.json("init", "--dir", first.directory, "--name", first.name, "--listen", first.listen)
        self.join_token: str = created["token"]
        first.start_node(**settings)
        first.until_node_listens()
        first.run("status", "--wait", 60)
        for machine in others:
            self.join(machine, first)
            machine.start_node(**settings)

        def is_formed() -> bool:
            return [member["state"] for member in first.json("members")] == ["active"] * (1 + len(others))

        until(is_formed, "all members", timeout_s=90)
        first.run("status", "--wait", 60)

    def add_node(self, machine: Machine, member: Machine, **settings: object) -> None:
        """Join and start one more, and wait until `member` sees it."""
        self.join(machine, member)
        machine.start_node(**settings)

        def is_active() -> bool:
            return any((one["name"], one["state"]) == (machine.name, "active") for one in member.json("members"))

        until(is_active, f"the node of {machine}", timeout_s=90)

    def join(self, machine: Machine, member: Machine, *, check: bool = True) -> Finished:
        """Run `idunno join` on `machine`. Its node is not started."""
        own = ("--dir", machine.directory, "--name", machine.name, "--listen", machine.listen)
        return machine.run("join", member.listen, "--token", self.join_token, *own, check=check)

    def log_in(self, client: Machine, member: Machine, role: str = "user") -> None:
        client.run("login", member.listen, "--token", member.json("token", "new", "--role", role)["token"])

    def given_up(self) -> list[dict[str, Any]]:
        """The log lines in which a node has given up another, as a replica, member or link."""
        return [line for machine in self.machines for line in machine.log() if _gives_up(line)]

    def random_file(self, name: str, size: int) -> Path:
        path = self.folder / name
        path.write_bytes(os.urandom(size))
        return path


def _gives_up(line: dict[str, Any]) -> bool:
    match line["text"]:
        case "member changed":
            return line["new"] == "failed"
        case "scheduler decided":  # writes do not wait for a node that still gets a snapshot
            return line["reason"].startswith("set-presence failed") and "snapshot" not in line["reason"]
        case text:
            return text in ("replica failed", "link carries no data")


def plain_transfer_s(sender: Machine, receiver: Machine, size: int) -> float:
    """The link's own time: how long one TCP connection takes for so many bytes."""
    with receiver.entered():
        server = socket.create_server((receiver.address, 0))
    with server, ThreadPoolExecutor(1) as pool:
        began_s = time.monotonic()
        with sender.entered():
            sending = socket.create_connection(server.getsockname(), COMMAND_TIMEOUT_S)
        with sending, server.accept()[0] as receiving:
            sending.settimeout(None)
            receiving.settimeout(COMMAND_TIMEOUT_S)
            sent = pool.submit(sending.sendall, bytes(size))
            while size:
                size -= len(receiving.recv(1 << 20))
            sent.result()
        return time.monotonic() - began_s
