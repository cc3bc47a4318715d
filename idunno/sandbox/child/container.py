"""A runner's connection to the supervisor of its container (containers/supervisor.py).

The supervisor first sends the namespaces to join. Then each message is a line of JSON:

    runner      Start             CARDS                       STOP
    supervisor         Started           whether one is open         the exit status

Before the exit status, the supervisor may send a string: why a migration has failed.
"""

from __future__ import annotations

import ipaddress
import json
import os
import queue
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import idunno
from idunno.base.errors import ModelFailed
from idunno.models.hosted import link_advice
from idunno.sandbox import namespaces
from idunno.sandbox.cards.plan import CardPlan
from idunno.sandbox.child.container_usage import UsageFile
from idunno.sandbox.volumes.layout import VolumeMount

if TYPE_CHECKING:  # the supervisor has only the standard library
    from idunno.models.hosted.containers import Container

KILLED: Final = 128 + signal.SIGKILL
STOP: Final = "stop"
CARDS: Final = "cards"
RESPONSE_S: Final = 10.0
_LISTENING: Final = "0A"
_WILDCARDS: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class ContainerPlan(NamedTuple):
    """What the node decides about a container. The runner cannot change it."""

    image: str
    images: str  # the folder of the node's image store
    scratch: str  # the folder for what the container writes
    own: str  # the runner's folder
    ports: Sequence[int]  # the granted ones
    usage: int  # the descriptor of its UsageFile
    commands: int  # the descriptor of the channel in exec_messages.py
    nice: int
    volume: Sequence[Any] = ()  # its VolumeMount
    memory_bytes: int = 0  # its limit, which is also the size of its /dev/shm
    links: Sequence[tuple[str, int, int]] = ()  # host name, port, and the descriptor of its target's channel
    cards: Sequence[Any] = ()  # its CardPlan
    caches: Sequence[Any] = ()  # its CachePlan

    @property
    def localhost_links(self) -> list[int]:
        """The ports that lead to only one target, and are not granted."""
        ports = [port for port, _ in {(port, channel) for _, port, channel in self.links}]
        return sorted(port for port in ports if ports.count(port) == 1 and port not in self.ports)


class Start(NamedTuple):
    """The arguments of `AppContainer.start`."""

    variables: dict[str, str]
    command: Sequence[str] = ()
    own_ports: Sequence[int] = ()
    stop_signal: str = ""
    has_init: bool = False
    shm_bytes: int = 0
    caller: Sequence[Any] = ()  # its link_advice.Caller
    threads: int = 0
    migrates: bool = True


class Started(NamedTuple):
    """The response to Start."""

    error: str = ""
    relayed: Sequence[int] = ()  # the inodes of the sockets in the container that are not the app's
    threads_variable: str = ""


class SupervisedContainer:
    """The AppContainer (runner/interface/container.py) of a real process."""

    def __init__(self, link: socket.socket, supervisor: subprocess.Popen[bytes], plan: ContainerPlan) -> None:
        self._link, self._lines, self._supervisor = link, link.makefile("rb"), supervisor
        self._usage = UsageFile(plan.usage)
        self.linked_ports: Sequence[int] = plan.localhost_links
        self._relayed: Sequence[int] = ()
        self._status: int | None = None
        self._ended = threading.Event()
        self.has_gpus = bool(plan.cards)
        self.keeps_files = bool(plan.caches or plan.volume)
        self.threads_variable = self.failure = ""
        self._responses = queue.SimpleQueue[bool]()

    def start(
        self,
        variables: Mapping[str, str],
        settings: Container,
        own_ports: Sequence[int] = (),
        threads: int = 0,
        *,
        migrates: bool = True,
    ) -> None:
        of_compose = settings.stop_signal, settings.has_init, settings.shm_bytes
        start = Start(
            dict(variables), settings.command, list(own_ports), *of_compose, link_advice.current, threads, migrates
        )
        send(self._link, start)
        line = self._receive()
        started = Started(*json.loads(line)) if line else Started("its supervisor has ended")
        if started.error:
            raise ModelFailed(f"the container did not start: {started.error}")
        self._relayed, self.threads_variable = started.relayed, started.threads_variable
        threading.Thread(target=self._await_end, name="end of the container", daemon=True).start()

    def listening(self) -> list[tuple[str, int]]:
        sockets = [*_listeners("tcp"), *_listeners("tcp6")]
        return list(dict.fromkeys((host, port) for host, port, inode in sockets if inode not in self._relayed))

    def cpu_s(self) -> float:
        return self._usage.read().cpu_s

    def ignores_its_gpus(self) -> bool | None:
        if not self.has_gpus:
            return False
        send(self._link, CARDS)
        try:
            return not self._responses.get(timeout=RESPONSE_S)
        except queue.Empty:  # it is slow, or has ended, which its next use reports
            return None

    def wait(self, timeout_s: float | None = None) -> int | None:
        self._ended.wait(timeout_s)
        return self._status

    def stop(self, timeout_s: float) -> None:
        send(self._link, STOP)
        self.wait(timeout_s)

    def _await_end(self) -> None:
        # A container dies with its supervisor.
        while isinstance(message := json.loads(self._receive() or str(KILLED)), (bool, str)):
            if isinstance(message, str):
                self.failure = message
            else:
                self._responses.put(message)
        self._status = message
        self._ended.set()

    def _receive(self) -> bytes:
        try:
            return self._lines.readline()
        except ConnectionError:
            return b""


_current: SupervisedContainer | None = None


def current() -> SupervisedContainer:
    """The container of this process. Raises ModelFailed."""
    if _current is None:
        raise ModelFailed("this version is a container, but its process was given no image: deploy it to a cluster")
    return _current


@contextmanager
def joining(plan: ContainerPlan) -> Iterator[None]:
    """The context during which the supervisor starts. At its end, this process moves into the
    container's network. That must be before `confine`, and before any thread."""
    global _current
    ours, theirs = socket.socketpair()
    handed_over = {channel for _, _, channel in plan.links}.union(CardPlan(*plan.cards).held if plan.cards else ())
    handed_over.add(plan.commands)
    volume = VolumeMount(*plan.volume) if plan.volume else None
    if volume is not None and volume.sender is not None:
        handed_over.add(volume.sender)
    with theirs:
        command = helper_command("supervisor", json.dumps(plan))
        inherited = [plan.usage] if volume is None else [plan.usage, volume.lock]
        inherited += handed_over
        supervisor = subprocess.Popen(command, stdin=theirs.fileno(), stdout=subprocess.DEVNULL, pass_fds=inherited)
    for descriptor in handed_over:
        os.close(descriptor)
    yield
    _, descriptors, _, _ = socket.recv_fds(ours, 1, 2)
    if not descriptors:
        raise SystemExit(supervisor.wait() or 1)  # it has printed why
    for descriptor in descriptors:
        namespaces.enter(descriptor)
        os.close(descriptor)
    _current = SupervisedContainer(ours, supervisor, plan)


def send(link: socket.socket, message: object) -> None:
    with suppress(ConnectionError):  # the next read shows that the other side has ended
        link.sendall(json.dumps(message).encode() + b"\n")


def helper_command(module: str, *arguments: str, package: str = "containers") -> list[str]:
    """The command that calls `main` of a module in sandbox/, with only the standard library."""
    root = os.path.dirname(os.path.dirname(os.path.abspath(idunno.__file__)))
    code = f"import sys; sys.path.append(sys.argv[1]); from idunno.sandbox.{package}.{module} import main; main(*sys.argv[2:])"
    return [sys.executable, "-I", "-S", "-c", code, root, *arguments]


def _listeners(table: str) -> Iterator[tuple[str, int, int]]:
    with suppress(FileNotFoundError), open(f"/proc/self/net/{table}", encoding="ascii") as rows:  # IPv6 may be off
        for row in rows:
            _, local, _, state, _, _, _, _, _, inode, *_ = row.split()
            if state == _LISTENING:
                host, port = local.split(":")
                yield _reachable(host), int(port, 16), int(inode)


def _reachable(host: str) -> str:
    """The kernel prints an address as 32-bit numbers in the CPU's byte order."""
    words = [int(host[at : at + 8], 16) for at in range(0, len(host), 8)]
    address = ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
    text = str(getattr(address, "ipv4_mapped", None) or address)
    return _WILDCARDS.get(text, text)
