"""The node's side of a volume's helper process (sandbox/containers/volume_helper.py)."""

from __future__ import annotations

import asyncio
import json
import os
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

from idunno.base.disk import Buffer
from idunno.base.errors import DiskFailed
from idunno.base.os_errors import exists
from idunno.base.tasks import kill_process, start_process
from idunno.sandbox.child.container import helper_command
from idunno.sandbox.containers.configuration import error_in
from idunno.sandbox.containers.podman import helper_variables
from idunno.sandbox.volumes.layout import SUBORDINATE
from idunno.worker.storage.stored_files import on_disk

JOB_S: Final = 4 * 3_600.0
"""A job may read a terabyte."""
BUFFER_BYTES: Final = 1024 * 1024


class Helper:
    """A running helper. Its methods raise DiskFailed."""

    def __init__(self, process: Process) -> None:
        if process.stdin is None or process.stdout is None or process.stderr is None:
            raise AssertionError("a helper has three pipes")
        self._input, self._output, self._errors = process.stdin, process.stdout, process.stderr

    async def call(self, job: str, *arguments: object, timeout_s: float = JOB_S) -> Any:
        await self.send(job, *arguments)
        return await self.receive(timeout_s)

    async def send(self, *request: object) -> None:
        await self.write(json.dumps(request).encode() + b"\n")

    async def receive(self, timeout_s: float = JOB_S) -> Any:
        return json.loads(await self._within(self._output.readuntil(), timeout_s))

    async def write(self, data: Buffer) -> None:
        if not self._input.is_closing():
            self._input.write(bytes(data))  # the caller may reuse its buffer before the pipe has all of it
        await self._within(self._input.drain(), JOB_S)

    def end_input(self) -> None:
        self._input.close()

    async def read(self, length: int) -> bytes:
        return await self._within(self._output.readexactly(length), JOB_S)

    async def _within[T](self, step: Awaitable[T], timeout_s: float) -> T:
        try:
            async with asyncio.timeout(timeout_s):
                return await step
        except TimeoutError:
            raise DiskFailed(f"the work on the volume's files took over {timeout_s:g} s: use a faster disk") from None
        except asyncio.IncompleteReadError, ConnectionError:
            why = error_in(await self._errors.read())
            raise DiskFailed(f"the work on the volume's files has failed: {why}; see `idunno docs volumes`") from None


@asynccontextmanager
async def helper_for(folder: Path) -> AsyncIterator[Helper]:
    """It has ended when the context has. Raises DiskFailed."""
    has_subordinate_ids = await on_disk(lambda: exists(folder / SUBORDINATE))
    command = helper_command("volume_helper", str(os.getpid()), str(folder), "yes" if has_subordinate_ids else "")
    try:
        process = await start_process(*command, stderr=PIPE, env=helper_variables(), limit=BUFFER_BYTES)
    except OSError as error:
        raise DiskFailed(f"no process starts for the volume's files: {error.strerror}; see `idunno doctor`") from None
    try:
        yield Helper(process)
    finally:
        kill_process(process)
        await process.communicate()
