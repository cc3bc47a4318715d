# The interface to the child process of a search. A simulated node passes in
# another implementation.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol

from idunno.base.tasks import RUN_MODULE, kill_process, start_process

READ_BYTES: Final = 256 * 1024
"""The reader's buffer. The pipe is not read while twice as much waits; then the child waits too."""


class Child(Protocol):
    async def give(self, order: bytes) -> None:
        """Write its whole standard input, and end it."""
        ...

    async def read(self) -> bytes:
        """The next piece of its standard output; b"" at the end."""
        ...

    async def end(self) -> int:
        """Kill the process if it still runs. Returns the exit status, negative for a signal."""
        ...


Spawn = Callable[[], Awaitable[Child]]


class _Process:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def give(self, order: bytes) -> None:
        stdin = self._process.stdin
        assert stdin is not None
        stdin.write(order)
        with suppress(BrokenPipeError, ConnectionResetError):
            # When the child has already ended, its exit status says why.
            await stdin.drain()
        stdin.close()

    async def read(self) -> bytes:
        assert self._process.stdout is not None
        return await self._process.stdout.read(READ_BYTES)

    async def end(self) -> int:
        kill_process(self._process)
        while await self.read():
            # Some versions of asyncio notice the end of a process only after its pipe was read to
            # the end.
            pass
        return await self._process.wait()


async def spawn_child() -> Child:
    """Start idunno/grep/child.py. Through the running loop (`loop.subprocess_exec`)."""
    process = await start_process(*RUN_MODULE, "idunno.grep.child", limit=READ_BYTES)
    return _Process(process)
