"""Ends one process of a version in favour of another."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from idunno.base.errors import ModelFailed
from idunno.base.tasks import for_each
from idunno.models.hosted.stopping import WORK_S
from idunno.worker.hosting.host_tasks import HostTasks
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.process_queue import ProcessQueue
from idunno.worker.hosting.runner import Runner

if TYPE_CHECKING:
    from idunno.worker.hosting.host import ModelHost


class Replacer:
    """The part of a host that does so. A process first finishes its task and its requests."""

    def __init__(self, host: ModelHost, loader: ModelLoader, queue: ProcessQueue, tasks: HostTasks) -> None:
        self._host, self._loader, self._queue, self._tasks = host, loader, queue, tasks

    async def replace(self, old: Runner) -> None:
        """With a volume or reserved GPUs, or without memory for a second process, the old one ends
        first."""
        host, volumes = self._host, self._host.restarts.volumes
        await volumes.wait(host.key)  # the old one serves while a new volume is prepared
        while host.state in ("loading", "restarting"):
            await self._loader.wait_for_change()
        self._loader.standby.drop(host.key)  # it is as old, and has the same settings
        async with host.awake():
            if not old.alive:
                return
            if host.restarts.stops_first:
                await self._stop_and_start(old)
            elif await self._loader.evict_idle_for(host.key) and self._loader.try_reserve(host.key):
                await host.load_extra(replaces=old)
                self._loader.notify()
                await self.retire(old)
            elif host.restarts.error:
                raise ModelFailed(host.restarts.error)
            else:
                await self._stop_and_start(old)

    async def apply_threads(self, wanted: int) -> None:
        """One step towards `wanted` processes with the chosen threads. They start first, so that no
        capacity is lost. If memory is short, one old process ends before its replacement starts."""
        host, processes = self._host, self._host.processes
        async with host.restarts.turn:
            if host.state != "ready" or self._loader.memory.models[host.key].draining:
                return
            async with host.awake():
                outdated = processes.with_other_threads()
                missing = range(min(wanted + len(outdated) - processes.count, self._starts_max()))
                await for_each(missing, lambda _: self._add_if_it_fits(), len(missing))
                if len(processes.threads) >= wanted + len(outdated):
                    await self._retire_for_speed(outdated)
                elif len(processes.threads) == processes.count:  # else one still loads
                    await self._retire_for_speed([one for one in outdated if not one.has_long_work][:1])
                    await self._add_if_it_fits()

    async def retire(self, old: Runner) -> None:
        """Returns when it is gone. If it was the last one, the host starts another as soon as its
        volume allows."""
        has_volume = self._host.restarts.volumes.is_needed(self._host.key)  # else nothing waits for its task
        try:
            async with asyncio.timeout(WORK_S if has_volume else None):
                is_withdrawn = await self._queue.withdraw(old)
        except TimeoutError:
            is_withdrawn = False  # its task is given back, and releases it
        await (self._host.end_process(old) if is_withdrawn else old.close())

    def _starts_max(self) -> int:
        """How many processes may load at once. Each would see the same free memory."""
        return max(1, self._loader.available() // self._loader.memory.models[self._host.key].need)

    async def _add_if_it_fits(self) -> None:
        key = self._host.key
        if not self._loader.has_room_for(key):
            await self._loader.evict_idle_for(key)
        if self._loader.try_reserve(key):
            await self._host.load_extra()
            self._loader.notify()

    async def _retire_for_speed(self, runners: list[Runner]) -> None:
        """Whether each may end is known only once its task has."""
        processes = self._host.processes
        for old in runners:
            if not await self._queue.withdraw(old):
                continue
            if processes.is_single or old.has_long_work or len(processes.threads) < 2:
                await self._host.release(old, done=False)
            else:
                old.note(f"idunno stops this process, to set the threads of each to {processes.chosen_threads}")
                await self._host.end_process(old)

    async def _stop_and_start(self, old: Runner) -> None:
        if await self._queue.withdraw(old):
            await self._tasks.shielded(old.close())
            await self._host.release(await self._host.renew(old), done=False)
