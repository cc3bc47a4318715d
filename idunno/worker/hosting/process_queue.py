"""Lends the processes of one model to tasks, and starts extra ones for the tasks that wait."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError, NotReady
from idunno.base.tasks import Tasks
from idunno.models.signature import Signature
from idunno.models.timeouts import LOAD_S
from idunno.worker.hosting.loading import ProcessLoads
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.version import HeldVersion
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.runner import Runner
from idunno.worker.processes.threads import MEASURE_MS

log = logging.getLogger("idunno.worker")

RETRY_MS: Final = 30_000
"""After an extra process has failed to load. The others serve the model meanwhile."""
REFRESH_S: Final = 5.0
"""Timeout for reading the stored signature while a task waits in its slot. After that, the task
decides on batching itself."""


class ProcessQueue:
    """The part of a host that tasks call. Each of them keeps the model `awake`."""

    def __init__(
        self, version: HeldVersion, loader: ModelLoader, loads: ProcessLoads, processes_max: Callable[[], int]
    ) -> None:
        self._version, self._key, self._processes, self._loader = version, version.key, version.processes, loader
        self._loads, self._threads, self._processes_max = loads, version.threads, processes_max
        self._turns: deque[object] = deque()
        self._tasks = Tasks()
        self._retry_at_ms = self._measured_at_ms = 0

    @property
    def may_grow(self) -> bool:
        """Whether the model may get another process now, if there is memory for it."""
        is_due = self._is_ready and self._loader.now_ms() >= self._retry_at_ms
        has_just_failed = any(one.reason is reasons.LOAD_FAILED for one in self._processes.records)
        if not is_due or has_just_failed or self._loader.memory.models[self._key].draining:
            return False
        return self._processes.count < self._processes_max()

    async def acquire(self) -> Runner:
        """A process with the model loaded. The caller must `release` it. Raises NotReady when there
        is none now."""
        await self._refresh_signature()
        while not (process := await self._take()).is_alive:
            self._processes.give_back(process)
            if not self._is_ready:
                raise NotReady(f"model {self._key[0]} died here and is restarting")
        try:
            await self._settle(process)
        except BaseException:
            if process.is_alive:
                self._processes.retire(process, reasons.TASK)
            self._processes.give_back(process)
            raise
        return process.runner

    def release(self, runner: Runner, *, done: bool) -> None:
        """`done`: the task completed. Otherwise a process that is gone counts as a crash."""
        self._version.used_ms = now_ms = self._loader.now_ms()
        if (process := self._processes.find(runner)) is None:
            return
        if done:
            self._version.crashes = 0
            if not runner.alive:
                self._processes.retire(process, reasons.TASK)
            elif now_ms >= self._measured_at_ms + MEASURE_MS:
                self._measured_at_ms = now_ms
                self._loader.record_need(self._key, runner.memory_bytes)
        self._processes.give_back(process)

    async def renew(self, dead: Runner) -> Runner:
        """Replace a task's dead process. If this raises NotReady or ModelFailed, there is no
        process to release."""
        old = self._processes.find(dead)
        if old is None or old.state == "stopping":  # whoever has stopped it starts the next one
            raise NotReady(f"the process of model {self._key[0]} was stopped here")
        self._loader.restarts[self._key[0]] += 1
        return (await self._loads.replace_in_place(old, reasons.TASK, is_taken=True)).runner

    async def store_batching(self, signature: Signature, runner: Runner) -> bool:
        """Store the signature with a task's batching decision, and return whether its outputs are
        valid. If another worker decided differently first, `runner` switches to that signature, and
        the task must run again."""
        version, file = self._version, self._version.signature_file
        if version.signature is None or not version.signature.batching.is_decided:  # else a concurrent task was faster
            version.signature = await file.write(signature)
        stored, found = version.signature.batching, signature.batching
        agreed = (stored.is_decided, stored.is_batched) == (found.is_decided, found.is_batched)
        agreed = agreed and version.signature.outputs == signature.outputs
        if (process := self._processes.find(runner)) is not None:
            process.signature = file.completed(signature)
            await self._settle(process)
        return agreed

    async def grow(self) -> None:
        """Start one more process, if it fits the cores and the free memory."""
        if not self.may_grow or (process := self._loader.try_reserve(self._key)) is None:
            return
        try:
            with self._loader.holding(self._key):  # the model stays loaded, even if its tasks end first
                await self._loads.load_extra(process)
        except IdunnoError as error:
            log.warning("extra model process not started", extra={"model": self._key[0], "error": str(error)})
            self._retry_at_ms = self._loader.now_ms() + RETRY_MS

    async def close(self) -> None:
        await self._tasks.end()

    @property
    def _is_ready(self) -> bool:
        return self._version.state == "ready"

    async def _take(self) -> Process:
        """An idle process. Raises NotReady if the model is no longer ready.

        Tasks get processes in turn, so that an input is read front to back. One that waits starts
        another process, but takes the first that is free: a load can outlast the job.
        """
        turn = object()
        self._turns.append(turn)
        try:
            while self._is_ready:
                free = [one for one in self._processes.idle if not one.is_withdrawn]
                if free and self._turns[0] is turn:
                    process = max(free, key=lambda one: one.idle_order)
                    process.runner.task_threads = self._threads.for_task(process)
                    self._processes.take(process)
                    return process
                if self._turns[-1] is turn and self.may_grow:  # one waiter asks for all
                    self._tasks.begin(self._grow_if_needed(), f"grow model {self._key[0]}")
                await self._loader.wait_for_change()  # a task or a load ends
            raise self._version.not_ready()
        finally:
            self._turns.remove(turn)
            if self._turns:
                self._loader.notify()

    async def _grow_if_needed(self) -> None:
        taken = sum(one.is_taken for one in self._processes.serving)
        if len(self._turns) > self._processes.count - taken:
            await self.grow()

    async def _settle(self, process: Process) -> None:
        """Give the process the model's signature, if it uses another."""
        if (signature := self._version.signature) is not None and process.signature != signature:
            await process.runner.settle(signature, timeout_s=LOAD_S)
            process.signature = signature

    async def _refresh_signature(self) -> None:
        """Check whether another worker has decided on batching meanwhile."""
        version = self._version
        if version.signature is None or version.signature.batching.is_decided:
            return
        try:
            version.signature = await version.signature_file.read(REFRESH_S) or version.signature
        except IdunnoError as error:  # this task's rows can decide it too
            log.info("signature not read", extra={"model": self._key[0], "error": str(error)})
