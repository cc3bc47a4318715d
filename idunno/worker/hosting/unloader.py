# Unloads idle models beyond their budget, and keeps the spare processes in which they load again.
# The I/O shell of core/idle_models.py.
#
# Rule 1: Models are unloaded one at a time, and each only if the node can take over what its
#         processes hold.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from idunno.base.tasks import Tasks
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.processes.reasons import IDLE
from idunno.worker.processes.warm_runners import WarmRunners

CHECK_S: Final = 10.0
"""Online requests bypass the agent, so nothing tells it when a model has become idle."""


class Unloader:
    """`hosts`: the agent's live mapping. `may_end`: as in ProcessChannels."""

    def __init__(
        self, hosts: Mapping[Key, ModelHost], loads: ModelLoader, runners: WarmRunners, may_end: Callable[[Key], bool]
    ) -> None:
        self._hosts, self._loader, self._runners, self._may_end = hosts, loads, runners, may_end
        self._tasks, self._is_closed = Tasks(), False
        self._check_s = 0.0  # when all models are next looked at

    def start(self) -> None:
        if self._runners.is_on:
            self._tasks.begin(self._check_for_ever(), "unloader of idle models")

    async def close(self) -> None:
        """Not by cancelling, which could leave a process behind."""
        self._is_closed = True
        self._loader.idle_changed.set()
        await self._tasks.ended()

    def on_call_changed(self) -> None:
        self._check_s = 0.0
        self._loader.idle_changed.set()

    async def _check_for_ever(self) -> None:
        clock = asyncio.get_running_loop().time
        while not self._is_closed:
            self._loader.idle_changed.clear()
            await self._runners.keep(self._loader.idle.spares_needed())
            if not self._unload_one():
                if clock() >= self._check_s:
                    self._check_s = clock() + CHECK_S
                    for key in self._loader.idle.missing():
                        if key in self._hosts:
                            self._hosts[key].preload()
                try:
                    async with asyncio.timeout_at(self._check_s):
                        await self._loader.idle_changed.wait()
                except TimeoutError:
                    self._check_s = 0.0  # a timer may fire a moment early

    def _unload_one(self) -> bool:
        resident = filter(None, map(self._hosts.get, self._loader.memory.resident))
        if any(process.reason is IDLE for host in resident for process in host.processes.records):
            return False  # its exit begins the next check
        self._loader.collect_request_times()
        for key in self._loader.idle.surplus(self._loader.now_ms()):
            if (host := self._hosts.get(key)) is not None and self._may_end(key) and host.unload(IDLE):
                return True
        return False
