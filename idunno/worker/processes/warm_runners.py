# Starts the processes for models, some of them ahead of need.
#
# Rule 1: The plain spare always waits. Others wait while unloaded models need them
#         (core/idle_models.py).
# Rule 2: A spare that no model needs yet starts when a core is idle, or when it is taken.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Set
from typing import Final, NamedTuple

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.base.tasks import end, is_set_within
from idunno.ipc.start_slots import WaitForIdle, no_wait
from idunno.sandbox.host.environment import Environment
from idunno.worker.core.idle_models import PLAIN, Spare
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.processes.runner import Runner, RunnerFactory

log = logging.getLogger("idunno.worker")

REPLACE_DELAY_S: Final = 1.0
"""The delay before a taken process is replaced: starting one costs half a second of a core, which
the model's first requests need."""
NEEDED_DELAY_S: Final = 0.05
"""The same while other models are unloaded, and may be called next: enough for a small load."""


class _Waiting(NamedTuple):
    runner: asyncio.Task[Runner | None]  # None: it did not start
    is_due: asyncio.Event  # it has been taken, or a model needs it

    async def take(self) -> Runner | None:
        self.is_due.set()
        try:
            return await self.runner
        except asyncio.CancelledError:  # the start was cancelled too, or finished just before
            await _close_started(self.runner)
            raise


async def _close_started(start: asyncio.Task[Runner | None]) -> None:
    """Close the process of a start that has ended, if it made one."""
    if not start.cancelled() and (runner := start.result()) is not None:
        await runner.close()


class WarmRunners:
    """Starts processes for models. `is_on`: spares may wait with their runtimes imported."""

    def __init__(self, spawn: RunnerFactory, *, is_on: bool, wait_for_idle: WaitForIdle = no_wait) -> None:
        self._spawn, self.is_on, self._wait_for_idle = spawn, is_on, wait_for_idle
        self._waiting: dict[Spare, _Waiting] = {}
        self._needed: Set[Spare] = frozenset()

    async def keep(self, needed: Set[Spare]) -> None:
        """Have these spares from now on, and the plain one."""
        for spare in (needed - self._needed) & self._waiting.keys():
            self._waiting[spare].is_due.set()
        self._needed = needed
        for spare in (PLAIN, *sorted(needed)):
            self._warm(spare)
        await self._end({*self._waiting} - {PLAIN, *needed})

    async def take(self, spec: ProcessSpec, spare: Spare | None = None) -> Runner:
        """A process without a model; the caller closes it. `spare`: the best one for the model.
        Raises ModelFailed when none can be started."""
        if not spec.fits_spare:
            return await self._spawn(spec)
        if spare is None or spare not in self._waiting:
            if spec.environment:  # the plain one has the node's numpy
                return await self._spawn(spec)
            spare = PLAIN
        try:
            waiting = self._waiting.pop(spare, None)
            if waiting is not None and (runner := await waiting.take()) is not None:
                if runner.alive:
                    return runner
                await runner.close()
            return await self._start(spare.environment)
        finally:
            if spare == PLAIN or spare in self._needed:
                self._warm(spare, NEEDED_DELAY_S if spare in self._needed else REPLACE_DELAY_S)

    async def close(self) -> None:
        self.is_on = False
        await self._end({*self._waiting})

    def _warm(self, spare: Spare, after_s: float = 0.0) -> None:
        if self.is_on and spare not in self._waiting:
            is_due = asyncio.Event()
            task = asyncio.create_task(self._start_soon(spare, is_due, after_s), name="warm runner")
            self._waiting[spare] = _Waiting(task, is_due)

    async def _end(self, spares: Set[Spare]) -> None:
        tasks = [self._waiting.pop(spare).runner for spare in sorted(spares)]
        await end(*tasks)
        for task in tasks:
            await _close_started(task)

    async def _start_soon(self, spare: Spare, is_due: asyncio.Event, after_s: float) -> Runner | None:
        """Start a process when it is due, or else after `after_s`, as in rule 2."""
        await is_set_within(is_due, after_s)
        if spare not in self._needed:
            await self._wait_for_idle(is_due)
        try:
            runner = await self._start(spare.environment)
            try:
                if spare.runtime:
                    await runner.prepare(spare.runtime, spare.threads)
            except BaseException:
                await runner.close()
                raise
        except IdunnoError as error:  # the load that takes it tries again, and reports the error
            log.info("no spare model process", extra={"runtime": spare.runtime, "error": str(error)})
            return None
        return runner

    async def _start(self, environment: Environment) -> Runner:
        try:
            return await (self._spawn(ProcessSpec(environment)) if environment else self._spawn())
        except ModelFailed as error:
            log.error("model process did not start", extra={"error": str(error)})
            raise
