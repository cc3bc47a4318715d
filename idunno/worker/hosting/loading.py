"""Takes a process from its reservation to the end of its load, once it has all that it needs: its
files, memory, GPUs, volume and settings. starter.py spawns it. It also ends a process whose
volume or memory the next one needs."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from contextlib import suppress

from idunno.base.errors import IdunnoError, NotReady
from idunno.models.hosted.devices import Cards, DeviceUse
from idunno.models.hosted.stopping import WORK_S
from idunno.models.kinds import kind
from idunno.worker.core.process_spec import ProcessSettings
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.hosting.restarts import Restarts
from idunno.worker.hosting.starter import ProcessStarter
from idunno.worker.hosting.version import HeldVersion
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason
from idunno.worker.processes.runner import Runner


class ProcessLoads:
    """The loads of one version's processes."""

    def __init__(
        self,
        version: HeldVersion,
        loader: ModelLoader,
        starter: ProcessStarter,
        restarts: Restarts,
        claim_cards: Callable[[Process], Awaitable[Cards]],
        code: ModelCode,
        local_path: Callable[[str], str],
    ) -> None:
        self._code, self._local_path = code, local_path
        self._version, self._key, self._processes, self._loader = version, version.key, version.processes, loader
        self._starter, self._restarts, self._claim_cards = starter, restarts, claim_cards
        self.device: DeviceUse | None = None  # what the last load on a GPU found
        self.last_ms = 0  # how long the last load of a first process took
        self._began_ms = 0

    @property
    def running_ms(self) -> int:
        """How long the latest load has taken so far; 0: none is under way."""
        is_running = any(one.state == "starting" for one in self._processes.records)
        return self._loader.now_ms() - self._began_ms if is_running else 0

    async def check_stop_and_start(self) -> None:
        """Call it before a process that serves is stopped for one of this version. Raises
        DiskFailed if the disk could not take the new one."""
        assignment, files, settings = self._version.assignment, self._version.files, self._restarts.settings
        may_write = assignment.is_writable or self._restarts.volumes.is_needed(self._key)
        has_copy = may_write and kind(assignment.runtime).runs_code and not assignment.needs.container
        copied = self._local_path(files.folder) if has_copy else ""
        written_bytes = self._loader.stored_bytes(self._key[0])
        await self._code.check_stop_and_start(copied, written_bytes, has_caches=settings.caches is not None)

    async def load(self, process: Process, *, is_private: bool = False, replaces: Process | None = None) -> None:
        """Load the model into a process whose memory is reserved. If this raises, that is gone."""
        try:
            await self._code.check_start()
            await self._version.files.pin()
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
        self._loader.record_load(self._key, self._starter.load_ms)

    async def load_extra(self, process: Process, *, replaces: Process | None = None, is_taken: bool = False) -> Process:
        """As `load`, while the model is ready. Returns what serves now, which may be the standby.
        `is_taken`: by the caller."""
        if (standby := await self._activate_standby(process)) is not None:
            process = standby
        else:
            await self.load(process, replaces=replaces)
        if self._version.state != "ready" or process.state == "stopping":
            await self._processes.end([process], reasons.NOT_STARTED)
            raise self._version.not_ready()
        if is_taken:
            self._processes.take(process)
        self._processes.serve(process)
        return process

    async def _activate_standby(self, reservation: Process) -> Process | None:
        if self._loader.standby.key != self._key or not self._processes.serving:
            return None
        try:
            return await self._starter.activate_standby(reservation)
        except BaseException:
            self._processes.retire(reservation, reasons.NOT_STARTED)
            raise

    async def _load_into(self, process: Process, *, is_private: bool, replaces: Process | None) -> None:
        cards = await self._claim_cards(process)
        volumes, is_extra = self._restarts.volumes, replaces is None and bool(self._processes.serving)
        while True:
            if is_extra and volumes.is_needed(self._key):
                raise NotReady(f"model {self._key[0]} has a volume by now, and so only one process")
            has_volume = await self._load_in_turn(process, cards, is_private=is_private, replaces=replaces)
            if has_volume or not volumes.is_needed(self._key):  # else another has written the first kept file meanwhile
                break
            process.revision = None  # so that its end releases nothing
            await process.runner.close()
        if self._starter.device is not None:
            self.device = self._loader.memory.record_gpu_use(self._key, self._starter.device)

    async def _load_in_turn(
        self, process: Process, cards: Cards, *, is_private: bool, replaces: Process | None
    ) -> bool:
        """Returns whether the process has the volume."""
        volumes = self._restarts.volumes
        turn = volumes.turn(self._key, self._give_up_volume, may_wait=not self._version.is_serving)
        async with turn as has_volume, self._loader.gpu_for_load(self._key) as gpu:

            async def load(settings: ProcessSettings) -> None:
                settings = dataclasses.replace(settings, keeps=has_volume)
                await self._starter.load(process, gpu, cards, settings, is_private=is_private, replaces=replaces)

            await self._restarts.load(process, load, may_fall_back=replaces is None)
        return has_volume

    async def _give_up_volume(self, runner: Runner) -> None:
        if (process := self._processes.find(runner)) is not None:
            await self.end_after_task(process, reasons.VOLUME)

    async def end_after_task(self, old: Process, reason: Reason) -> None:
        """Returns when the process is gone. If it was the last one, recovery.py starts another as
        soon as the volume allows."""
        has_volume = self._restarts.volumes.is_needed(self._key)  # else nothing waits for its task
        with suppress(TimeoutError):  # its task is then given back
            async with asyncio.timeout(WORK_S if has_volume else None):
                await self._processes.take_after_task(old, self._loader.wait_for_change)
        await self._processes.end([old], reason)

    async def replace_in_place(self, old: Process, reason: Reason, *, is_taken: bool = False) -> Process:
        """Stop a process that the caller has taken, and then load another into its memory."""
        if self._version.state != "ready":
            self._processes.retire(old, reason)
            raise self._version.not_ready()
        new = self._loader.reserve_again(self._key)
        new.slot = old.slot
        try:
            await self._processes.end([old], reason)
        except BaseException:
            self._processes.retire(new, reasons.NOT_STARTED)
            raise
        return await self.load_extra(new, is_taken=is_taken)
