"""The side of `idunno up` of fork_server.py, which saves each further node its imports."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from idunno.base.errors import Unavailable
from idunno.base.ids import without_login
from idunno.node.admin.background import NodeProcess, arguments_of, open_output
from idunno.node.directory.holder import signal_holder
from idunno.node.directory.identity import running_pid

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
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - `__exit__` closes it
        with theirs:
            self._server = subprocess.Popen(
                # With a node's options, its command line has room for that of a node.
                [sys.executable, "-m", SERVER, *arguments_of(directory)],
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
