# Starts the gateway's process and its reader process.
from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final, Protocol

import idunno
from idunno.base.tasks import RUN_MODULE, start_process
from idunno.ipc.last_lines import LastLines
from idunno.ipc.start_slots import StartSlots
from idunno.ipc.thread_variables import BRIEF_SPINNING

INHERITED: Final = ("PATH", "LANG", "LC_ALL", "TZ", "LD_LIBRARY_PATH")
HASH_SEED: Final = {"PYTHONHASHSEED": "0"}
"""For processes of models, so that a set of strings has one order in all of them. It is the same
for all versions, because a spare starts before its model is known."""
VARIABLES: Final = {
    # numpy's own thread pool would cost each process a stack per core: the runtime has its own.
    # OpenBLAS also cannot be kept from spinning.
    "OPENBLAS_NUM_THREADS": "1",
    "OMP_NUM_THREADS": "1",
    **BRIEF_SPINNING,
    # Without this, onnxruntime makes an identifier of this machine when it is imported, and reports
    # to its makers.
    "ORT_DISABLE_TELEMETRY": "1",
}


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
        self._reading = [asyncio.create_task(self._lines.read(process.stderr))]

    def hold_while_starting(self, held: AsyncExitStack) -> None:
        """Release `held` when the process writes to its standard output, or ends."""

        async def hold() -> None:
            async with held:
                assert self._process.stdout is not None
                await self._process.stdout.read(1)

        self._reading.append(asyncio.create_task(hold()))

    async def ended(self) -> str:
        await asyncio.wait(self._reading)
        status = await self._process.wait()
        printed = self._lines.last()
        return ending(status) + (f"; it printed: {printed}" if printed else "")

    async def kill(self) -> None:
        if self._process.returncode is None:
            with suppress(ProcessLookupError):  # it ended just now
                os.killpg(self._process.pid, signal.SIGKILL)
        await self.ended()


async def spawn_gateway(slots: StartSlots, control: socket.socket) -> Child:
    """Start the gateway, and hold a slot until it has imported its modules. Raises OSError."""
    async with AsyncExitStack() as held:
        with control:
            await held.enter_async_context(slots.slot())
            process = await spawn("idunno.gateway.process", control, asyncio.subprocess.PIPE)
        process.hold_while_starting(held.pop_all())
    return process


async def spawn(module: str, control: socket.socket, stdout: int = asyncio.subprocess.DEVNULL) -> _Process:
    """Start a process that runs `module`. Raises OSError."""
    try:
        process = await start_process(
            *RUN_MODULE,
            module,
            str(os.getpid()),
            str(control.fileno()),
            pass_fds=(control.fileno(),),
            env=child_environment(os.environ),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=stdout,
            stderr=asyncio.subprocess.PIPE,
        )
    finally:
        control.close()
    return _Process(process)


def child_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """The environment of a process that runs only idunno's code: a few variables of `environment`,
    and our own."""
    inherited = {name: environment[name] for name in (*INHERITED, "TMPDIR") if name in environment}
    paths = [str(Path(idunno.__file__).resolve().parent.parent), environment.get("PYTHONPATH", "")]
    return {**inherited, **VARIABLES, "PYTHONPATH": os.pathsep.join(filter(None, paths)), "PYTHONUNBUFFERED": "1"}


def ending(returncode: int | None) -> str:
    """How a process ended, in words for users."""
    if returncode is None:
        return "its process did not end"
    if returncode < 0:
        return f"signal {-returncode} ({(signal.strsignal(-returncode) or 'unknown').lower()})"
    return f"exit status {returncode}"
