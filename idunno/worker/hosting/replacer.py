"""Ends one process of a version in favour of another."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from idunno.base.errors import ModelFailed, NotReady
from idunno.base.tasks import for_each
from idunno.worker.hosting.loading import ProcessLoads
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.restarts import Restarts
from idunno.worker.hosting.version import HeldVersion
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason


class Replacer:
    """The replacements of one version's processes. Each first finishes its task and requests."""

    def __init__(
        self,
        version: HeldVersion,
        loader: ModelLoader,
        loads: ProcessLoads,
        restarts: Restarts,
        awake: Callable[[], AbstractAsyncContextManager[None]],
    ) -> None:
        self._version, self._key, self._processes, self._loader = version, version.key, version.processes, loader
        self._loads, self._restarts, self._threads, self._awake = loads, restarts, version.threads, awake

    async def replace(self, old: Process, reason: Reason) -> None:
        """With a volume or reserved GPUs, or without memory for a second process, the old one ends
        first."""
        await self._restarts.volumes.wait(self._key)  # the old one serves while a new volume is prepared
        while old.state == "starting":
            await self._loader.wait_for_change()
        if old.state == "stopping":
            await self._processes.end([old], reason)
            return
        if not self._version.is_assigned:
            raise NotReady(f"model {self._key[0]} version {self._key[1]} is not held here any more")
        self._loader.standby.drop(self._key)  # it is as old, and has the same settings
        async with self._awake():
            if old.state != "serving":
                return
            if self._restarts.stops_first:
                await self._stop_and_start(old, reason)
            elif new := await self._reserve_beside():
                await self._loads.load_extra(new, replaces=old)
                await self._loads.end_after_task(old, reason)
            elif self._restarts.error:
                raise ModelFailed(self._restarts.error)
            else:
                await self._stop_and_start(old, reason)

    async def apply_threads(self, wanted: int) -> None:
        """One step towards `wanted` processes with the chosen threads. They start first, so that no
        capacity is lost. If memory is short, one old process ends before its replacement starts."""
        processes = self._processes
        async with self._restarts.turn:
            if self._version.state != "ready" or self._loader.memory.models[self._key].draining:
                return
            async with self._awake():
                outdated = self._threads.outdated()
                missing = range(min(wanted + len(outdated) - processes.count, self._starts_max()))
                await for_each(missing, lambda _: self._add_if_it_fits(), len(missing))
                if len(processes.serving) >= wanted + len(outdated):
                    await self._retire_for_speed(outdated)
                elif len(processes.serving) == processes.count:  # else one still loads
                    await self._retire_for_speed([one for one in outdated if not one.has_long_work][:1])
                    await self._add_if_it_fits()

    async def _reserve_beside(self) -> Process | None:
        """The memory for a replacement. It grows only once it has taken over."""
        need = self._loader.memory.models[self._key].need
        return self._loader.try_reserve(self._key, need) if await self._loader.evict_idle_for(self._key, need) else None

    def _starts_max(self) -> int:
        """How many processes may load at once. Each would see the same free memory."""
        memory = self._loader.memory
        return max(1, (self._loader.available() - memory.margin) // memory.size_of_next(self._key))

    async def _add_if_it_fits(self) -> None:
        if not self._loader.has_room_for(self._key):
            await self._loader.evict_idle_for(self._key)
        if process := self._loader.try_reserve(self._key):
            await self._loads.load_extra(process)

    async def _retire_for_speed(self, outdated: list[Process]) -> None:
        """Whether each may end is known only once its task has."""
        for old in outdated:
            if not await self._processes.take_after_task(old, self._loader.wait_for_change):
                continue
            self._processes.give_back(old)
            if not (self._version.is_single or old.has_long_work or len(self._processes.serving) < 2):
                self._processes.retire(old, reasons.threads(self._threads.chosen))

    async def _stop_and_start(self, old: Process, reason: Reason) -> None:
        if not await self._processes.take_after_task(old, self._loader.wait_for_change):
            return
        try:
            await self._loads.check_stop_and_start()
        except BaseException:
            self._processes.give_back(old)
            raise
        await self._loads.replace_in_place(old, reason)
