# idunno/ipc/spawn.py: starts the gateway's process, and the one that reads for it. A simulated
# node has none.
from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from idunno.ipc.last_lines import LastLines
from idunno.worker.hosting.process import child_environment, ending


class Child(Protocol):
    async def ended(self) -> str:
        """Wait for the end of the process. Returns how it ended."""
        ...

    async def kill(self) -> None:
        """Returns when the process is gone."""
        ...


Spawn = Callable[[socket.socket], Awaitable[Child]]
"""Gets the process's end of the connection, and closes it here."""


class _Process:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process, self._lines = process, LastLines()
        assert process.stderr is not None
        self._reading = asyncio.create_task(self._lines.read(process.stderr))

    async def ended(self) -> str:
        await asyncio.wait([self._reading])
        status = await self._process.wait()
        said = self._lines.last()
        return ending(status) + (f"; it printed: {said}" if said else "")

    async def kill(self) -> None:
        if self._process.returncode is None:
            with suppress(ProcessLookupError):  # it ended just now
                os.killpg(self._process.pid, signal.SIGKILL)
        await self.ended()


async def spawn_gateway(control: socket.socket) -> Child:
    """Raises OSError."""
    return await spawn("idunno.gateway.process", control)


async def spawn(module: str, control: socket.socket) -> Child:
    """Raises OSError."""
    try:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-P",  # nothing is imported from the directory that the node happens to run in
            "-m",
            module,
            str(os.getpid()),
            str(control.fileno()),
            pass_fds=(control.fileno(),),
            env=child_environment(os.environ),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,  # Ctrl-C on a node in the foreground is for the node
        )
    finally:
        control.close()
    return _Process(process)
