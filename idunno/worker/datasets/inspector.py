"""A sandboxed process without a model, which parses for its node what that must not trust."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

from idunno.base.tasks import Tasks
from idunno.ipc.control import Inspect, Inspected, UniteKept
from idunno.worker.processes.runner import Runner, RunnerFactory

INSPECT_S: Final = 900.0
"""Enough to count the rows of the largest compressed file."""
IDLE_S: Final = 300.0


class Inspector:
    """It starts on demand, and exits when it is idle."""

    def __init__(self, spawn: RunnerFactory) -> None:
        self._spawn = spawn
        self._runner: Runner | None = None
        self._turn = asyncio.Lock()
        self._idle_at_s = 0.0
        self._tasks = Tasks()

    async def start(self) -> None:
        """Start the process ahead of its use. Raises ModelFailed."""
        async with self.process():
            return

    async def inspect(self, request: Inspect | UniteKept) -> Inspected:
        """Raises InvalidArgument for a bad file, ModelFailed if the process fails."""
        async with self.process() as runner:
            return await runner.inspect(request, timeout_s=INSPECT_S)

    @asynccontextmanager
    async def process(self) -> AsyncIterator[Runner]:
        """For one user at a time. Raises ModelFailed."""
        async with self._turn:
            self._idle_at_s = asyncio.get_running_loop().time() + IDLE_S
            if self._runner is None or not self._runner.alive:
                await self.stop()
                self._runner = await self._spawn()
                self._tasks.begin(self._end_when_idle(), "idle inspector")
            yield self._runner

    async def stop(self) -> None:
        await self._tasks.end()
        await self._close()

    async def _end_when_idle(self) -> None:
        while (left_s := self._idle_at_s - asyncio.get_running_loop().time()) > 0:  # noqa: ASYNC110 - the end moves
            await asyncio.sleep(left_s)
        async with self._turn:
            await self._close()

    async def _close(self) -> None:
        if self._runner is not None:
            await self._runner.close()
            self._runner = None


class Directors:
    """The processes that direct a node's tasks: at most one for each task that it holds. The limit
    of one for each slot is by job, so that a job of slow tasks blocks no other."""

    def __init__(self, spawn: RunnerFactory, slots: int) -> None:
        self._spawn, self._slots = spawn, slots
        self._all: list[Inspector] = []
        self._free: list[Inspector] = []
        self._turns: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()  # by job

    async def start(self, job: str) -> None:
        """Start a process ahead of its use, unless one is free. Raises ModelFailed."""
        async with self.take(job):
            return

    @asynccontextmanager
    async def take(self, job: str) -> AsyncIterator[Runner]:
        async with self._turns.setdefault(job, asyncio.Semaphore(self._slots)):
            if not self._free:
                self._all.append(Inspector(self._spawn))
            director = self._free.pop() if self._free else self._all[-1]
            try:
                async with director.process() as runner:
                    yield runner
            finally:
                self._free.append(director)

    async def stop(self) -> None:
        for director in self._all:
            await director.stop()
