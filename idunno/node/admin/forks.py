"""The side of `idunno up` of fork_server.py, which saves each further node its imports."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from idunno.base.ids import without_login
from idunno.node.admin.background import NodeProcess, arguments_of, open_output

SERVER: Final = "idunno.node.admin.fork_server"
EXIT_S: Final = 30.0
"""The server may still be importing. If it is later than this, it ends by itself."""


class NodeForks:
    """Starts nodes in the folders of `directory`, as `spawn` would.

    Use it as a context manager. The server imports from its beginning, and the nodes outlast it.
    """

    def __init__(self, directory: Path) -> None:
        self._statuses: dict[str, int | None] = {}
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._server = subprocess.Popen(
                [sys.executable, "-m", SERVER, *arguments_of(directory)],
                stdin=theirs,
                stdout=subprocess.DEVNULL,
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
        with suppress(subprocess.TimeoutExpired):
            self._server.wait(EXIT_S)

    def start(self, node: Path) -> NodeProcess:
        """Raises OSError if the node could not write its output."""
        open_output(node).close()
        self._statuses[node.name] = None
        self.request("start", node.name)
        return _ForkedNode(self, node.name)

    def request(self, verb: str, name: str) -> None:
        with suppress(ConnectionError):  # `status_of` reports the server's end
            self._requests.send(os.fsencode(f"{verb} {name}"))

    def status_of(self, name: str) -> int | None:
        """The node's exit status, or that of the server if it has died; None while both run."""
        with suppress(BlockingIOError, ConnectionError):
            while report := self._requests.recv(1024, socket.MSG_DONTWAIT):
                status, ended = os.fsdecode(report).split(" ", 1)
                self._statuses[ended] = int(status)
        return self._server.poll() if self._statuses[name] is None else self._statuses[name]


class _ForkedNode(NamedTuple):
    forks: NodeForks
    name: str

    def poll(self) -> int | None:
        return self.forks.status_of(self.name)

    def terminate(self) -> None:
        self.forks.request("stop", self.name)
