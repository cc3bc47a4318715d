# Starts the processes of nodes in the background, alone or from a fork server. Their output goes
# to a file.
from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, Protocol, Self

from idunno.base.errors import Unavailable
from idunno.base.ids import without_login
from idunno.base.memory_files import memory_file
from idunno.node.directory.holder import signal_holder
from idunno.node.directory.identity import running_pid

MODULE: Final = "idunno.node"
FORK_SERVER: Final = "idunno.node.admin.fork_server"
EXIT_S: Final = 30.0
"""The fork server may still be importing. If it is later than this, it ends by itself."""
FULL_BYTES: Final = 64 * 1024
"""With less free space than this, a node cannot write the files that it needs to start."""


class NodeProcess(Protocol):
    """The part of subprocess.Popen that a node's start needs."""

    def poll(self) -> int | None: ...

    def terminate(self) -> None: ...


def arguments_of(node: Path) -> list[str]:
    return ["--quiet", "--dir", str(node)]


def open_output(node: Path) -> BinaryIO:
    (node / "logs").mkdir(exist_ok=True)
    return open(node / "logs" / "stderr.log", "ab")


def spawn(node: Path, *options: str, attended: bool = False) -> subprocess.Popen[bytes]:
    """Run the node of a directory. Signals that a terminal sends do not reach it.

    `attended`: the node stops when its standard input is closed, and so when this process ends for
    any reason.
    """
    options = (*options, "--attended") if attended else options
    with open_output(node) as output:
        return subprocess.Popen(
            [sys.executable, "-m", MODULE, *arguments_of(node), *options],
            stdin=subprocess.PIPE if attended else subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            cwd="/",
            env=without_login(),
        )


class NodeForks:
    """Starts nodes in the folders of `directory`, as `spawn` would, but with one import for all.

    Use it as a context manager. The server imports from its beginning, and the nodes outlast it.
    """

    def __init__(self, directory: Path) -> None:
        self._statuses: dict[str, int | None] = {}
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        # In memory, because the disk may be full.
        self._errors = open(memory_file("fork-server"), "w+b")  # noqa: SIM115 - `__exit__` closes it
        with theirs:
            self._server = subprocess.Popen(
                # With a node's options, its command line has room for that of a node.
                [sys.executable, "-m", FORK_SERVER, *arguments_of(directory)],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=self._errors,
                start_new_session=True,
                cwd="/",
                env=without_login(),
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._statuses:
            self._server.kill()
        self._requests.close()
        self._errors.close()
        with suppress(subprocess.TimeoutExpired):
            self._server.wait(EXIT_S)

    def start(self, node: Path) -> NodeProcess:
        """Raises OSError if the node could not write its output."""
        open_output(node).close()
        self._statuses[node.name] = None
        self._request("start", node)
        return _ForkedNode(self, node)

    def stop(self, node: Path) -> None:
        if not self._request("stop", node) and (pid := running_pid(node)) is not None:
            signal_holder(node, pid, signal.SIGTERM)

    def status_of(self, node: Path) -> int | None:
        """Its exit status; None while it runs. Raises Unavailable if the server has died."""
        with suppress(BlockingIOError, ConnectionError):
            while report := self._requests.recv(1024, socket.MSG_DONTWAIT):
                status, name = os.fsdecode(report).split(" ", 1)
                self._statuses[name] = int(status)
        if self._server.poll() is not None:
            self._errors.seek(0)
            last_line = self._errors.read().decode(errors="replace").strip().rpartition("\n")[2]
            how = last_line[:300] or f"status {self._server.returncode}"
            raise Unavailable(f"the process that starts the nodes has ended: {how}")
        return self._statuses[node.name]

    def _request(self, verb: str, node: Path) -> bool:
        """False: the server has died, which `status_of` reports."""
        try:
            self._requests.send(os.fsencode(f"{verb} {node.name}"))
        except ConnectionError:
            return False
        return True


class _ForkedNode(NamedTuple):
    forks: NodeForks
    node: Path

    def poll(self) -> int | None:
        return self.forks.status_of(self.node)

    def terminate(self) -> None:
        self.forks.stop(self.node)


def last_output(node: Path) -> str:
    """The last line that the process wrote to standard error, at most 300 characters."""
    try:
        with open(node / "logs" / "stderr.log", "rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - 4096))
            lines = [line for line in file.read().decode(errors="replace").splitlines() if line.strip()]
    except FileNotFoundError:
        lines = []
    if lines:
        return lines[-1][:300]
    free = shutil.disk_usage(node).free
    if free < FULL_BYTES:  # there was no room for its output either
        return f"the disk of {node} is full ({free:,} bytes free); free some space there"
    return f"it wrote no reason; see {node}/logs/"
