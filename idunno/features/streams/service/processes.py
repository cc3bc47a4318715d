# Starts a stream's process (features/streams/main), and exchanges lines with it.
#
# Rule 1: the process gets the node's whole environment, which holds the brokers' secrets. So its
#         standard error is discarded: a library may print anything.
from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from idunno.base.tasks import RUN_MODULE, kill_process, start_process
from idunno.features.streams.api import Assignment, Progress
from idunno.ipc.spawn import ending
from idunno.plugins.connectors.registry import CONNECTORS


class Process(Protocol):
    def tell(self, assignment: Assignment) -> None:
        """Never blocks."""
        ...

    async def report(self) -> Progress | None:
        """The next one; None: the process has ended."""
        ...

    def close(self) -> None:
        """Ask it to finish its batch and exit."""
        ...

    async def kill(self) -> str:
        """Returns how it has ended."""
        ...


class Processes(Protocol):
    def now_s(self) -> float:
        """The clock of leases."""
        ...

    def connectors(self) -> set[str]:
        """The names of the installed ones."""
        ...

    async def spawn(self) -> Process:
        """Raises OSError."""
        ...


class RealProcesses:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def now_s(self) -> float:
        return time.monotonic()

    def connectors(self) -> set[str]:
        return {one.name for one in set(CONNECTORS.values()) if one.kind == "broker" and one.is_installed()}

    async def spawn(self) -> Process:
        return RealProcess(await start_process(*RUN_MODULE, "idunno.features.streams.main", self._directory))


class RealProcess:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._process, self._input, self._output = process, process.stdin, process.stdout

    def tell(self, assignment: Assignment) -> None:
        # A process that does not read has no use for more lines, and its lease ends.
        if not self._input.is_closing() and not self._input.transport.get_write_buffer_size():
            self._input.write(msgspec.json.encode(assignment) + b"\n")

    async def report(self) -> Progress | None:
        while True:
            with suppress(ValueError, msgspec.DecodeError):  # a library has printed this line
                if line := await self._output.readline():
                    return msgspec.json.decode(line, type=Progress)
                await self._process.wait()
                return None

    def close(self) -> None:
        self._input.close()

    async def kill(self) -> str:
        kill_process(self._process)
        self.close()
        return ending(await self._process.wait())
