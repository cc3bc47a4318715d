"""Ends one process of a version in favour of another."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from idunno.base.errors import ModelFailed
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

    async def apply_threads(self) -> None:
        """Replace the processes that lack the chosen threads, as far as that interrupts nothing."""
        host, processes = self._host, self._host.processes
        async with host.restarts.turn, host.awake():
            for old in processes.with_other_threads():
                if processes.is_single or old.has_long_work or not old.alive:
                    continue
                is_surplus = len(processes.threads) > host.processes_max
                if not is_surplus and self._loader.try_reserve(host.key):
                    await host.load_extra(replaces=old)
                    self._loader.notify()
                if len(processes.threads) > 1:
                    old.note(f"idunno stops this process, to set the threads of each to {processes.chosen_threads}")
                    await self.retire(old)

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

    async def _stop_and_start(self, old: Runner) -> None:
        if await self._queue.withdraw(old):
            await self._tasks.shielded(old.close())
            await self._host.release(await self._host.renew(old), done=False)
