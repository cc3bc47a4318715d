"""Ends one process of a version in favour of another."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from idunno.base.errors import ModelFailed, NotReady
from idunno.base.tasks import for_each
from idunno.models.hosted.stopping import WORK_S
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason

if TYPE_CHECKING:
    from idunno.worker.hosting.host import ModelHost
    from idunno.worker.hosting.loads import ModelLoader
    from idunno.worker.processes.runner import Runner


class Replacer:
    """The replacements of one host's processes. Each first finishes its task and requests."""

    def __init__(self, host: ModelHost, loader: ModelLoader) -> None:
        self._host, self._processes, self._loader = host, host.processes, loader

    async def replace(self, old: Process, reason: Reason) -> None:
        """With a volume or reserved GPUs, or without memory for a second process, the old one ends
        first."""
        host, volumes = self._host, self._host.restarts.volumes
        await volumes.wait(host.key)  # the old one serves while a new volume is prepared
        while old.state == "starting":
            await self._loader.wait_for_change()
        if old.state == "stopping":
            await self._processes.end([old], reason)
            return
        if not host.is_assigned:
            raise NotReady(f"model {host.key[0]} version {host.key[1]} is not held here any more")
        self._loader.standby.drop(host.key)  # it is as old, and has the same settings
        async with host.awake():
            if old.state != "serving":
                return
            if host.restarts.stops_first:
                await self._stop_and_start(old, reason)
            elif new := await self._reserve_beside():
                await host.loads.load_extra(new, replaces=old)
                await self.retire(old, reason)
            elif host.restarts.error:
                raise ModelFailed(host.restarts.error)
            else:
                await self._stop_and_start(old, reason)

    async def apply_threads(self, wanted: int) -> None:
        """One step towards `wanted` processes with the chosen threads. They start first, so that no
        capacity is lost. If memory is short, one old process ends before its replacement starts."""
        host, processes = self._host, self._processes
        async with host.restarts.turn:
            if host.state != "ready" or self._loader.memory.models[host.key].draining:
                return
            async with host.awake():
                outdated = host.threads.outdated()
                missing = range(min(wanted + len(outdated) - processes.count, self._starts_max()))
                await for_each(missing, lambda _: self._add_if_it_fits(), len(missing))
                if len(processes.serving) >= wanted + len(outdated):
                    await self._retire_for_speed(outdated)
                elif len(processes.serving) == processes.count:  # else one still loads
                    await self._retire_for_speed([one for one in outdated if not one.has_long_work][:1])
                    await self._add_if_it_fits()

    async def retire(self, old: Process, reason: Reason) -> None:
        """Returns when it is gone. If it was the last one, the host starts another as soon as its
        volume allows."""
        has_volume = self._host.restarts.volumes.is_needed(self._host.key)  # else nothing waits for its task
        with suppress(TimeoutError):  # its task is then given back
            async with asyncio.timeout(WORK_S if has_volume else None):
                await self._host.queue.withdraw(old)
        await self._processes.end([old], reason)

    async def give_up_volume(self, runner: Runner) -> None:
        """As `retire`, for the writer of its volume."""
        if (process := self._processes.find(runner)) is not None:
            await self.retire(process, reasons.VOLUME)

    async def _reserve_beside(self) -> Process | None:
        """The memory for a replacement. It grows only once it has taken over."""
        key = self._host.key
        need = self._loader.memory.models[key].need
        return self._loader.try_reserve(key, need) if await self._loader.evict_idle_for(key, need) else None

    def _starts_max(self) -> int:
        """How many processes may load at once. Each would see the same free memory."""
        memory = self._loader.memory
        return max(1, (self._loader.available() - memory.margin) // memory.size_of_next(self._host.key))

    async def _add_if_it_fits(self) -> None:
        key = self._host.key
        if not self._loader.has_room_for(key):
            await self._loader.evict_idle_for(key)
        if process := self._loader.try_reserve(key):
            await self._host.loads.load_extra(process)

    async def _retire_for_speed(self, outdated: list[Process]) -> None:
        """Whether each may end is known only once its task has."""
        host = self._host
        for old in outdated:
            if not await host.queue.withdraw(old):
                continue
            self._processes.give_back(old)
            if not (host.is_single or old.has_long_work or len(self._processes.serving) < 2):
                self._processes.retire(old, reasons.threads(host.threads.chosen))

    async def _stop_and_start(self, old: Process, reason: Reason) -> None:
        if await self._host.queue.withdraw(old):
            await self._host.loads.replace_in_place(old, reason)
