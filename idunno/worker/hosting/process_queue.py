"""The tasks that wait for a process of one model, and the extra processes that start for them."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.model_processes import ModelProcesses
from idunno.worker.hosting.runner import Runner

log = logging.getLogger("idunno.worker")

RETRY_MS: Final = 30_000
"""After an extra process has failed to load. The others serve the model meanwhile."""
EXIT_CHECK_S: Final = 1.0
"""The loader does not announce the exit of a process that it has already released."""


class ProcessQueue:
    """`is_ready`: whether the model is loaded. `load_extra` makes one more idle process, for which
    memory is reserved."""

    def __init__(
        self,
        key: Key,
        processes: ModelProcesses,
        loader: ModelLoader,
        is_ready: Callable[[], bool],
        load_extra: Callable[[], Awaitable[None]],
    ) -> None:
        self._key, self._processes, self._loader = key, processes, loader
        self._is_ready, self._load_extra = is_ready, load_extra
        self._turns: deque[object] = deque()
        self._tasks = Tasks()
        self._loading = 0
        self._retry_at_ms = 0
        self._withdrawn: Runner | None = None

    @property
    def may_grow(self) -> bool:
        """Whether the model may get another process now, if there is memory for it."""
        now_ms = self._loader.now_ms()
        if not self._is_ready() or now_ms < self._retry_at_ms or self._loader.memory.models[self._key].draining:
            return False
        return self._processes.count < self._processes.maximum(now_ms)

    async def take(self) -> Runner | None:
        """An idle process; None if the model is no longer ready.

        Tasks get processes in turn, so that an input is read front to back. One that waits starts
        another process, but takes the first that is free: a load can outlast the job.
        """
        turn = object()
        self._turns.append(turn)
        try:
            while self._is_ready():
                free = [runner for runner in self._processes.idle if runner is not self._withdrawn]
                if free and self._turns[0] is turn:
                    return self._processes.take_for_task(free[-1])
                if self.may_grow:
                    self._tasks.begin(self._grow_if_needed(), f"grow model {self._key[0]}")
                await self._loader.wait_for_change()  # a task or a load ends
            return None
        finally:
            self._turns.remove(turn)
            if self._turns:
                self._loader.notify()

    async def withdraw(self, runner: Runner) -> bool:
        """Take this process once its task has ended, before any other task does. False: it has
        exited."""
        self._withdrawn = runner
        try:
            while runner.alive:
                if runner in self._processes.idle:
                    self._processes.idle.remove(runner)
                    return True
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._loader.wait_for_change(), EXIT_CHECK_S)
            return False
        finally:
            self._withdrawn = None

    async def grow(self) -> None:
        """Start one more process, if it fits the cores and the free memory."""
        if not self.may_grow or not self._loader.try_reserve(self._key):
            return
        self._loading += 1
        self._loader.begin(self._key)  # the model stays loaded, even if its tasks end first
        try:
            await self._load_extra()
        except IdunnoError as error:
            log.warning("extra model process not started", extra={"model": self._key[0], "error": str(error)})
            self._retry_at_ms = self._loader.now_ms() + RETRY_MS
        finally:
            self._loading -= 1
            self._loader.end(self._key)

    def prepare_standby(self, folder: str) -> None:
        """Start a standby beside the load of the first process, if a core and memory are free."""

        async def first_load() -> None:
            while not self._is_ready():  # a failure or a lack of memory ends the standby
                await self._loader.wait_for_change()

        if self._processes.may_have_standby and self._loader.has_room_for(self._key) and not self._loader.is_busy():
            self._processes.begin_standby(folder, first_load)

    async def close(self) -> None:
        await self._tasks.end()

    async def _grow_if_needed(self) -> None:
        if len(self._turns) > len(self._processes.idle) + self._loading:
            await self.grow()
