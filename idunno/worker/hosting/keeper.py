# The worker's regular check of its processes. It measures them, gives each model as many as the
# scheduler wants kept, and stops unneeded ones. It waits for no start or stop.
#
# Rule 1: A kept model is loaded only into memory that is free or unused (core/model_memory.py).
#         This is retried every second until the model has its processes.
# Rule 2: A process beyond the kept ones ends when no task has needed the model for SPARE_MS. The
#         last one stays until another model needs its memory, or it sleeps.
# Rule 3: A version that has made way for a deploy is loaded again if that fails.
from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from idunno.base.tasks import is_set_within, until_beat_s
from idunno.scheduler.core.common.messages import Kept
from idunno.worker.core.held_model import Model
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.sleep import SleepWatch
from idunno.worker.processes import reasons

CHECK_S: Final = 1.0
IDLE_CHECK_S: Final = 10.0
SPARE_MS: Final = 30_000
"""Jobs often follow each other, and a process takes half a second to start."""


class Keeper:
    """`hosts`: the agent's live mapping."""

    def __init__(self, hosts: Mapping[Key, ModelHost], loads: ModelLoader, sleep: SleepWatch) -> None:
        self._hosts, self._loader, self._sleep = hosts, loads, sleep
        self.kept: list[Kept] = []
        self._kept_before: list[Key] = []
        self._changed = loads.has_loaded

    def keep(self, kept: list[Kept]) -> None:
        if kept != self.kept:
            self.kept = kept
            self._changed.set()

    async def check_for_ever(self) -> None:
        while True:
            self._changed.clear()
            self._check()
            is_active = self.kept or self._loader.memory.resident
            await is_set_within(self._changed, until_beat_s(CHECK_S if is_active else IDLE_CHECK_S))

    def _check(self) -> None:
        self._loader.check_sizes()
        wanted = {(one.model, one.version): one.processes for one in self.kept}
        memory = self._loader.memory
        keys = dict.fromkeys([*self._kept_before, *wanted, *memory.resident])
        self._kept_before = list(wanted)
        for key in filter(memory.models.__contains__, keys):
            memory.keep(key, wanted.get(key, 0))
            if (host := self._hosts.get(key)) is not None and host.is_serving:
                self._scale(host, memory.models[key])
        for key in self._loader.to_restore():
            if (host := self._hosts.get(key)) is not None and host.version.is_asleep:
                host.restore()
        self._sleep.check()

    def _scale(self, host: ModelHost, model: Model) -> None:
        if (more := min(model.kept, host.processes_max) - model.processes) > 0:
            host.grow(more if model.is_loaded else 1)  # fewer may be wanted after that load
        reason = reasons.ONE_PROCESS if host.has_one_process else reasons.SCALE_DOWN
        while self._has_too_many(host, model):
            if not host.shed_process(reason):
                break

    def _has_too_many(self, host: ModelHost, model: Model) -> bool:
        if host.has_one_process:  # its settings may have changed
            return model.processes + model.draining_without_deadline > 1
        return model.processes > max(1, model.kept) and self._loader.now_ms() >= model.task_ms + SPARE_MS
