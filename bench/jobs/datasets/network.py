"""Network namespaces on a bridge, with limited links."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import subprocess
from collections.abc import Iterator

CLONE_NEWNET = 0x40000000
OWN = "/proc/thread-self/ns/net"


def _libc(name: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), "network namespaces need root")


def _run(*commands: str) -> None:
    for command in commands:
        subprocess.run(command.split(), check=True)


def isolate() -> None:
    """Move this thread, and all that it starts, into a network with only loopback."""
    _libc("unshare", CLONE_NEWNET)
    _run("ip link set lo up")


def add_bridge() -> None:
    _run("ip link add hub type bridge", "ip addr add 10.77.0.254/24 dev hub", "ip link set hub up")


@contextlib.contextmanager
def _returning() -> Iterator[None]:
    with open(OWN) as before:
        try:
            yield
        finally:
            _libc("setns", before.fileno(), CLONE_NEWNET)


class Host:
    """A namespace on the bridge. It has no name, and so ends with this program."""

    def __init__(self, number: int) -> None:
        self.ip, self._port = f"10.77.0.{number}", f"port{number}"
        with _returning():
            isolate()
            self._namespace = os.open(OWN, os.O_RDONLY)
        _run(f"ip link add {self._port} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{self._namespace}")
        _run(f"ip link set {self._port} master hub up")
        with self.inside():
            _run(f"ip addr add {self.ip}/24 dev eth0", "ip link set eth0 up")

    @contextlib.contextmanager
    def inside(self) -> Iterator[None]:
        """Processes that this thread starts meanwhile stay on the host."""
        with _returning():
            _libc("setns", self._namespace, CLONE_NEWNET)
            yield

    def disconnect(self) -> None:
        """Its packets vanish, and its own interface stays up."""
        _run(f"ip link set {self._port} nomaster")

    def connect(self) -> None:
        _run(f"ip link set {self._port} master hub")

    def limit(self, mbit: int) -> None:
        """In both directions."""
        bucket = f"root tbf rate {mbit}mbit burst 128kb latency 50ms"
        _run(f"tc qdisc replace dev {self._port} {bucket}")
        with self.inside():
            _run(f"tc qdisc replace dev eth0 {bucket}")

    def traffic(self) -> int:
        """The bytes so far, in both directions and with packet headers."""
        (link,) = json.loads(subprocess.check_output(["ip", "-json", "-stats", "link", "show", self._port]))
        return link["stats64"]["rx"]["bytes"] + link["stats64"]["tx"]["bytes"]
