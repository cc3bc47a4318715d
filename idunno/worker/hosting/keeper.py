# Gives each model as many processes as the scheduler wants kept, and ends unneeded ones.
#
# Rule 1: A kept model is loaded only into memory that is free or unused (core/model_memory.py).
#         This is retried every second until the model has its processes.
# Rule 2: A process beyond the kept ones ends when no task has needed the model for SPARE_MS. The
#         last one stays until another model needs its memory.
from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from idunno.base.tasks import is_set_within
from idunno.scheduler.core.common.messages import Kept
from idunno.worker.core.held_model import Model
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.processes import reasons

CHECK_S: Final = 1.0
IDLE_CHECK_S: Final = 10.0
SPARE_MS: Final = 30_000
"""Jobs often follow each other, and a process takes half a second to start."""


class Keeper:
    """`hosts`: the agent's live mapping."""

    def __init__(self, hosts: Mapping[Key, ModelHost], loads: ModelLoader) -> None:
        self._hosts, self._loader = hosts, loads
        self.kept: list[Kept] = []
        self._changed = asyncio.Event()

    def keep(self, kept: list[Kept]) -> None:
        if kept != self.kept:
            self.kept = kept
            self._changed.set()

    async def check_for_ever(self) -> None:
        while True:
            self._changed.clear()
            await self._check()
            await is_set_within(self._changed, CHECK_S if self.kept else IDLE_CHECK_S)

    async def _check(self) -> None:
        wanted = {(one.model, one.version): one.processes for one in self.kept}
        memory = self._loader.memory
        for key in memory.models:
            memory.keep(key, wanted.get(key, 0))
        for key, host in list(self._hosts.items()):
            model = memory.models.get(key)
            if model is None or not host.is_serving:
                continue
            model.is_single = host.is_single
            if (more := min(model.kept, host.processes_max) - model.processes) > 0:
                host.grow(more)
            while self._has_too_many(host, model):
                if not await host.shed_process(reasons.ONE_PROCESS if host.has_one_process else reasons.SCALE_DOWN):
                    break

    def _has_too_many(self, host: ModelHost, model: Model) -> bool:
        if host.has_one_process:  # its settings may have changed
            return model.processes > 1
        return model.processes > max(1, model.kept) and self._loader.now_ms() >= model.task_ms + SPARE_MS
