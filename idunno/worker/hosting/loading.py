"""Takes a process from its reservation to the end of its load, once it has all that it needs: its
files, memory, GPUs, volume and settings. hosting/starter.py spawns it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from idunno.base.errors import IdunnoError
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason

if TYPE_CHECKING:
    from idunno.worker.hosting.host import ModelHost
    from idunno.worker.hosting.loads import ModelLoader


class ProcessLoads:
    """The loads of one host's processes."""

    def __init__(self, host: ModelHost, loader: ModelLoader) -> None:
        self._host, self._key, self._processes, self._loader = host, host.key, host.processes, loader
        self.last_ms = 0  # how long the last load of a first process took
        self._began_ms = 0

    @property
    def running_ms(self) -> int:
        """How long the latest load has taken so far; 0: none is under way."""
        is_running = any(one.state == "starting" for one in self._processes.records)
        return self._loader.now_ms() - self._began_ms if is_running else 0

    async def load(self, process: Process, *, is_private: bool = False, replaces: Process | None = None) -> None:
        """Load the model into a process whose memory is reserved. If this raises, that is gone."""
        try:
            await self._host.files.pin()
            await self._loader.admit(self._key, process)
            self._processes.start(process)
            self._began_ms = self._loader.now_ms()
            await self._load_into(process, is_private=is_private, replaces=replaces)
        except BaseException as error:
            has_failed = isinstance(error, IdunnoError)
            await self._processes.end([process], reasons.LOAD_FAILED if has_failed else reasons.NOT_STARTED)
            raise

    async def load_first(self, process: Process, *, is_private: bool = False) -> None:
        """As `load`, for the only process, which is timed and measured."""
        await self.load(process, is_private=is_private)
        self.last_ms = self._loader.now_ms() - self._began_ms
        try:
            self._loader.record_need(self._key, process.runner.memory_bytes)
            self._loader.memory.check_limit(self._key)
        except IdunnoError:
            await self._processes.end([process], reasons.LOAD_FAILED)
            raise
        self._loader.record_load(self._key, self._host.starter.load_ms)

    async def load_extra(self, process: Process, *, replaces: Process | None = None, is_taken: bool = False) -> Process:
        """As `load`, while the model is ready. Returns what serves now, which may be the standby.
        `is_taken`: by the caller."""
        if (standby := await self._activate_standby(process)) is not None:
            process = standby
        else:
            await self.load(process, replaces=replaces)
        if self._host.state != "ready" or process.state == "stopping":
            await self._processes.end([process], reasons.NOT_STARTED)
            raise self._host.not_ready()
        process.is_taken = is_taken
        self._processes.serve(process)
        return process

    async def _activate_standby(self, reservation: Process) -> Process | None:
        if self._loader.standby.key != self._key or not self._processes.serving:
            return None
        try:
            return await self._host.starter.activate_standby(reservation)
        except BaseException:
            self._processes.retire(reservation, reasons.NOT_STARTED)
            raise

    async def _load_into(self, process: Process, *, is_private: bool, replaces: Process | None) -> None:
        host = self._host
        cards = await host.claim_cards(process)
        turn = host.restarts.volumes.turn(self._key, host.replacer.give_up_volume, may_wait=not host.is_serving)
        async with turn, self._loader.gpu_for_load(self._key) as gpu:
            load = partial(host.starter.load, process, gpu, cards, is_private=is_private, replaces=replaces)
            await host.restarts.load(process, load, may_fall_back=replaces is None)
        if host.starter.device is not None:
            host.device = self._loader.memory.record_gpu_use(self._key, host.starter.device)

    async def replace_in_place(self, old: Process, reason: Reason, *, is_taken: bool = False) -> Process:
        """Stop a process that the caller has taken, and then load another into its memory."""
        if self._host.state != "ready":
            self._processes.retire(old, reason)
            raise self._host.not_ready()
        new = self._loader.reserve_again(self._key)
        new.slot = old.slot
        try:
            await self._processes.end([old], reason)
        except BaseException:
            self._processes.retire(new, reasons.NOT_STARTED)
            raise
        return await self.load_extra(new, is_taken=is_taken)
