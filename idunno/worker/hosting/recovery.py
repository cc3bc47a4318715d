"""Gives a version that is set up a process again: when it is woken, and when its last one is lost.

Rule 1: A process that dies, busy or idle, is replaced with backoff. While the model has no process,
        its tasks are returned to the scheduler, where any worker can take them. The same applies
        during the backoff after a load found no memory.
Rule 2: A failure to restart is reported after RESTARTS_MAX consecutive attempts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.base.errors import Exhausted, IdunnoError, LoadFailed, NotReady
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.hosting.loading import ProcessLoads
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.restarts import Restarts
from idunno.worker.hosting.version import Event, HeldVersion
from idunno.worker.hosting.volume_access import VolumeBusy
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason

log = logging.getLogger("idunno.worker")

BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 30.0
RESTARTS_MAX: Final = 3


def backoff_s(failures: int) -> float:
    return min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(failures, 16))


class Recovery:
    """The wakes and restarts of one version. `let_go` releases its files and its volume."""

    def __init__(
        self,
        version: HeldVersion,
        loader: ModelLoader,
        loads: ProcessLoads,
        restarts: Restarts,
        let_go: Callable[[], None],
    ) -> None:
        self._version, self._key, self._processes, self._loader = version, version.key, version.processes, loader
        self._loads, self._restarts, self._let_go = loads, restarts, let_go
        self._memory_failures = 0  # consecutive loads that found no memory
        self._successor: Process | None = None  # has the memory of a lost process, for the restart
        self._is_needed = asyncio.Event()

    async def run(self) -> None:
        """Recover from each failure. Raises the error of a restart that has failed for good."""
        while True:
            await self._is_needed.wait()
            self._is_needed.clear()
            if self._version.state == "waiting for memory":
                await asyncio.sleep(backoff_s(self._memory_failures))
                self._version.step("retry")
            else:
                await self._restart()

    def on_stopping(self, reason: Reason) -> None:
        """If that was the last process, a restart follows, for which its memory stays reserved."""
        if reason.cause == reasons.CRASH_CAUSE:
            self._version.crashes += 1
            self._loader.restarts[self._key[0]] += 1
        needs_process = self._version.state in ("ready", "waking", "restarting")
        if self._processes.count or not needs_process or reason is reasons.NOT_NEEDED:
            return
        if reason is not reasons.VOLUME:  # which may be away for long
            self._successor = self._loader.reserve_again(self._key)
        if self._version.state == "ready":
            self._begin_backoff("died")

    def on_loaded(self, process: Process) -> None:
        self._loader.on_loaded(self._key, self._loads.last_ms, is_stepwise=self._version.is_stepwise)
        self._version.step("loaded")
        if process.state == "stopping":  # it has lost its ports or its volume meanwhile
            self._begin_backoff("died")
        else:
            self._processes.serve(process)
            self._drop_successor()

    async def wake_if_it_fits(self) -> None:
        """As `wake`, for a load that nothing waits for, and that must evict nothing."""
        if self._version.is_asleep and (process := self._loader.try_reserve(self._key)) is not None:
            self._version.step("needed")
            await self._wake_into(process)

    async def wake(self) -> None:
        """Load the model again. On failure, schedule the recovery and raise NotReady."""
        if self._version.state != "asleep":  # it has changed since this task was begun
            raise self._version.not_ready()
        self._version.step("needed")
        try:
            if obstacle := self._restarts.volumes.obstacle(self._key):  # nothing is evicted in vain
                raise VolumeBusy(obstacle)
            # Any other may start beside a process that still stops.
            if self._version.has_one_process or self._restarts.stops_first:
                await self._processes.stops_ended()
            process = await self._loader.reserve(self._key)
        except IdunnoError as error:
            raise self._on_wake_failed(error) from error
        await self._wake_into(process)

    async def _wake_into(self, process: Process) -> None:
        try:
            await self._loads.load_first(process)
        except IdunnoError as error:
            raise self._on_wake_failed(error) from error
        self._memory_failures, self._version.used_ms = 0, self._loader.now_ms()
        self.on_loaded(process)

    def _on_wake_failed(self, error: IdunnoError) -> NotReady:
        """Schedule the recovery. Returns the error for those that wait."""
        if isinstance(error, VolumeBusy):
            self._drop_successor()
            self._begin_backoff("died")  # the restart waits for the volume
            return error
        if isinstance(error, NotReady | Exhausted):
            self._memory_failures += not self._loader.memory.is_replaced(self._key)  # that is no fault
            if self._memory_failures >= RESTARTS_MAX:
                self._loader.record_failure(self._key, str(error))
            self._begin_backoff("no memory")
            self._drop_successor()
            if not self._processes.records:
                self._let_go()
            return NotReady(str(error))
        if self._restarts.settings.health:  # each further attempt waits for the path again
            self._loader.record_failure(self._key, str(error))
        self._version.crashes += 1
        self._begin_backoff("died")
        return LoadFailed(f"model {self._key[0]} could not be loaded: {without_lines(str(error))}")

    def give_way(self) -> bool:
        """Release the memory that is reserved for a restart. Returns whether there was any."""
        had_memory = self._successor is not None
        self._drop_successor()
        return had_memory

    def _drop_successor(self) -> None:
        successor, self._successor = self._successor, None
        if successor is not None:
            self._processes.retire(successor, reasons.NOT_NEEDED)

    def _begin_backoff(self, event: Event) -> None:
        if self._version.state != "closed":
            self._loader.memory.on_restart(self._key)
            self._version.step(event)
            self._is_needed.set()

    async def _reserve_for_restart(self) -> Process:
        """No memory is held while its volume is away, which may be for long."""
        volumes = self._restarts.volumes
        if volumes.obstacle(self._key):
            self._drop_successor()
        process, self._successor = self._successor, None
        while process is None:
            await volumes.wait(self._key)
            try:
                process = await self._loader.reserve(self._key)
            except NotReady:
                if not self._loader.memory.is_replaced(self._key):  # else it waits for that deploy, or its close
                    raise
                await asyncio.sleep(BACKOFF_FIRST_S)
        return process

    async def _restart(self) -> None:
        """Start a process, in up to RESTARTS_MAX attempts. Raises the error of the last one."""
        for failed in range(1, RESTARTS_MAX + 1):
            if self._version.crashes:  # a process that we killed ourselves is replaced at once
                await asyncio.sleep(backoff_s(self._version.crashes - 1))
            try:
                process = await self._reserve_for_restart()
                await self._loads.load_first(process)
                self.on_loaded(process)
                return
            except IdunnoError as error:
                log.warning("model not restarted", extra={"model": self._key[0], "error": str(error)})
                if failed == RESTARTS_MAX:
                    raise
                self._version.crashes += 1
