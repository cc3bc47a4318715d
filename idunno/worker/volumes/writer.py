"""The one process of a volume: starts it under the lock, watches it, pauses it and ends it."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from idunno.base.errors import DiskFailed, NotReady
from idunno.base.tasks import Tasks, abandon, end, in_thread, is_set_within, until_beat_s
from idunno.models.hosted.volumes import BUSY, CLEAN, KILLED, LEASE_S
from idunno.sandbox.host.mappings import write_back
from idunno.sandbox.kept.measuring import GROWTH_BYTES, REPORT_S
from idunno.sandbox.volumes.layout import SUBORDINATE, VolumeMount
from idunno.sandbox.volumes.pausing import Writers
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.core.volume_quota import VolumeQuota
from idunno.worker.hosting.volume_access import EndProcess, Spawn
from idunno.worker.processes import reasons
from idunno.worker.processes.runner import Runner
from idunno.worker.storage.helper import Helper, helper_for
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.holding import Holding
from idunno.worker.volumes.kills import Kills
from idunno.worker.volumes.loans import Loans
from idunno.worker.volumes.protection import Protected

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 0.5
FIRST_SIZE_S: Final = 2.0
"""How long a start waits for the size from which its growth counts."""
SLOW_SIZE_S: Final = 0.25
POSTPONED_S: Final = 10.0
"""A measurement that takes that much CPU time follows a start after so long, if there is room."""
NO_LEASE: Final = f"no leader has confirmed within {LEASE_S:g} s that this node holds its volume: see `idunno status`"


class Writer:
    """`on_size` is called after each measurement, and `on_exit` after each process."""

    def __init__(self, holding: Holding, on_size: Callable[[], None], on_exit: Callable[[], None]) -> None:
        self._holding, self._on_size, self._on_exit = holding, on_size, on_exit
        self._loans = Loans(holding.folder, holding.node.sets)
        self.lent_files = 0  # at the last measurement
        self._cost_s, self._measured_starts = 0.0, 0  # its CPU time, and `starts` then
        self._rest_s = math.inf, -math.inf  # since and until when no file has changed, by the monotonic clock
        self.quota = VolumeQuota(holding.model)
        self.protection = holding.node.protect(
            holding, Protected(lambda: self.quota.size, lambda: self.running is not None, self.kill_for, on_exit)
        )
        self.kills = Kills(holding.folder)
        self.version = 0  # of the last process
        self.starts = 0
        self.is_loading = False
        self._turn = asyncio.Lock()  # held during a load, and while the files must not change
        self._runner: Runner | None = None
        self._mounting: Runner | None = None  # the last one with a mount
        self._in_container = False
        self._end: EndProcess | None = None
        self._tasks = Tasks()

    @property
    def running(self) -> Runner | None:
        return self._runner if self._runner is not None and self._runner.alive else None

    @asynccontextmanager
    async def loading(self, end_process: EndProcess, check: Callable[[], None]) -> AsyncIterator[None]:
        """End the present process for another. `check` raises if that may no longer start."""
        async with self._turn:
            check()
            await self._end_process()
            self._end, self.is_loading = end_process, True
            try:
                yield
            finally:
                self.is_loading = False

    async def start(self, version: int, spec: ProcessSpec, spawn: Spawn) -> Runner:
        """Raises IdunnoError."""
        folder, measured = self._holding.folder, asyncio.Event()
        paths, keeps = spec.settings.volumes, self._holding.keeps
        async with folder.locked() as lock:
            await self._tasks.end()
            await self._note_end()
            await self._take_back()
            await self.kills.on_start()
            if await folder.has_mark(SUBORDINATE) != bool(spec.image):
                await self.protection.suspend("its files get other owners")
            await folder.prepare_start(in_container=bool(spec.image))
            await self.protection.rest()
            has_network = spec.network is not None or bool(spec.settings.ports)
            async with self.protection.starting(has_network=has_network) as (sender, open_gate, earlier):
                name = await self._loans.begin(self._holding.model, version, paths, keeps=keeps)
                mount = VolumeMount(
                    str(folder.files), paths, lock, name, keeps, self._holding.record.home, sender, earlier
                )
                runner = await spawn(dataclasses.replace(spec, volume=mount, open_gate=open_gate))
        self._mounting = None if sender is None else runner
        delay_s = POSTPONED_S if self._may_postpone_size() else 0.0
        self._begin_guard(runner, version, measured, delay_s, in_container=bool(spec.image))
        try:
            await is_set_within(measured, 0 if delay_s else FIRST_SIZE_S)
        except BaseException:
            await runner.close()
            raise
        return runner

    def _may_postpone_size(self) -> bool:
        """The helper measures at once if the disk loses GROWTH_BYTES. So that is the most which a
        process adds unseen: this one, and each since the last measurement."""
        unseen_bytes = (self.starts - self._measured_starts + 2) * GROWTH_BYTES
        has_room = 0 < self.quota.size <= self._holding.limit - unseen_bytes and not self.quota.is_disk_low
        return has_room and self._cost_s > SLOW_SIZE_S

    def has_rested_since(self, time_s: float) -> bool:
        """Whether the running process has changed no file since then, as far as inotify shows."""
        since_s, until_s = self._rest_s
        return self.running is not None and since_s <= time_s and time.monotonic() < until_s + 2 * REPORT_S

    async def take_over(self) -> None:
        """Claim the files that the record names. A process that has them is the writer from now on.
        Raises IdunnoError."""
        holding = self._holding
        paths = holding.machine.configs.of(holding.model).volumes
        if self._loans.has_unclaimed(holding.record.takeover, paths):
            await self.protection.suspend("it takes over the files of a process")
        process = await self._loans.take_over(holding.record.takeover, paths, keeps=holding.keeps)
        if process is not None and process.runner is not None:
            record = process.record
            self._end = holding.node.ends.get((record.model, record.version), _retire)
            self._begin_guard(process.runner, record.version, asyncio.Event(), in_container=record.in_container)
            await self.kills.on_start()

    async def take_back(self) -> None:
        """End the loan of a process that has exited, unless whoever has the turn does. Raises
        IdunnoError."""
        if self._is_idle() and (await self._loans.is_open() or await self.protection.needs_rest()) and self._is_idle():
            async with self._turn, self._holding.folder.locked():
                await self._take_back()
                await self.protection.rest()

    def _is_idle(self) -> bool:
        return self.running is None and not self._turn.locked()

    async def _take_back(self) -> None:
        """The second round is for a takeover that has waited for the last loan."""
        for _ in range(2):
            await self._end_process()
            await self._loans.end()

    def _begin_guard(
        self, runner: Runner, version: int, measured: asyncio.Event, delay_s: float = 0.0, *, in_container: bool
    ) -> None:
        runner.on_measured(0)  # or its kept files would count against the limit of its other files
        self._rest_s = math.inf, -math.inf
        self.quota.on_start(is_other_version=version != self.version)
        self._runner, self._in_container, self.version = runner, in_container, version
        self.starts += 1
        self._tasks.begin(self._guard(runner, measured, delay_s), f"guard of volume {self._holding.model}")

    async def mapped_inodes(self) -> list[int]:
        """Afterwards, the node's folders have what the app has written to these files."""
        if (runner := self.running) is None:
            return []
        mappings = await on_disk(Writers(runner.pid, in_container=self._in_container).mappings)
        if runner is self._mounting:
            await on_disk(lambda: write_back(runner.pid, mappings))
        return sorted({one.inode for one in mappings})

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[str]:
        """No file changes in this context. It yields their consistency. Raises IdunnoError."""
        async with self._turn:
            await self.take_over()
            if (runner := self.running) and runner.is_stopping:  # a pause would use up the time for its save
                await runner.close()
            async with self._stopped(runner) if (runner := self.running) else self._unused() as consistency:
                yield consistency

    @asynccontextmanager
    async def ended(self) -> AsyncIterator[str]:
        """As `paused`, after the process has finished its requests and ended."""
        async with self._turn:
            await self._end_process()
            async with self._unused() as consistency:
                yield consistency

    def kill_for(self, reason: str) -> None:
        if (runner := self.running) is not None:
            runner.kill_for(reason)

    async def close(self) -> None:
        await self._tasks.end()
        if self.starts and self.running is None:
            with suppress(DiskFailed):  # the end then counts as a kill
                await self._note_end()
        await self.protection.close()

    async def _note_end(self) -> None:
        await self.kills.on_end(is_clean=self._runner is not None and self._runner.has_ended_cleanly)

    @asynccontextmanager
    async def _unused(self) -> AsyncIterator[str]:
        async with self._holding.folder.locked():
            await self._note_end()
            await self._take_back()
            await self.protection.rest()
            yield KILLED if await self.kills.begin_copy() else CLEAN

    @asynccontextmanager
    async def _stopped(self, runner: Runner) -> AsyncIterator[str]:
        follows_kill = await self.kills.begin_copy()
        async with runner.between_requests() as is_quiet, self._frozen(runner):
            if follows_kill:
                yield KILLED
            else:
                yield CLEAN if is_quiet else BUSY

    @asynccontextmanager
    async def _frozen(self, runner: Runner) -> AsyncIterator[None]:
        writers = Writers(runner.pid, in_container=self._in_container)
        with runner.excused():
            try:
                await in_thread(writers.stop)
                if not runner.alive:  # its container may be writing still
                    raise NotReady("the app's process ended during the copy of its volume: try again")
                yield
            except OSError as error:
                raise NotReady(f"the app cannot be paused for a copy: {error}; try again") from None
            finally:
                writers.resume()

    async def _end_process(self) -> None:
        await self.take_over()
        if (runner := self.running) is not None and self._end is not None:
            await self._end(runner)

    async def _guard(self, runner: Runner, measured: asyncio.Event, delay_s: float) -> None:
        watch = self._tasks.begin(self._watch(runner, measured, delay_s), f"size of volume {self._holding.model}")
        while runner.alive:
            if not self._holding.has_lease:
                runner.kill_for(NO_LEASE)
            await asyncio.sleep(until_beat_s(CHECK_S))
        await end(watch)
        self._on_exit()

    async def _watch(self, runner: Runner, measured: asyncio.Event, delay_s: float) -> None:
        while runner.alive:
            try:
                async with helper_for(self._holding.folder.path) as helper:
                    await helper.send("watch", runner.pid, self._helper_deadline_s(), self._holding.limit, delay_s)
                    renewals = asyncio.create_task(self._pass_on_lease(helper))
                    try:
                        await self._enforce_size(helper, runner, measured)
                        return
                    finally:
                        await abandon(renewals)
            except DiskFailed as error:
                log.warning("volume not measured", extra={"model": self._holding.model, "error": str(error)})
                await asyncio.sleep(FIRST_SIZE_S)

    async def _enforce_size(self, helper: Helper, runner: Runner, measured: asyncio.Event) -> None:
        # A measurement may miss what is written during it, so the next one shows that.
        reason, received_s = "", deque([asyncio.get_running_loop().time()], maxlen=2)
        while not reason:
            sizes, free, self._cost_s, since_s = await helper.receive()
            self._rest_s = math.inf if since_s is None else since_s, time.monotonic()
            size, other_bytes = None, 0
            if sizes is not None:
                size, other_bytes, self.lent_files = sizes
                self._measured_starts = self.starts
                runner.on_measured(other_bytes)
            reason = self.quota.on_measured(size, self._holding.limit, free, other_bytes)
            measured.set()
            self._on_size()
            if reason and runner.commands and await runner.commands.give_way(reason, received_s[0]):
                self.quota.excuse_growth()
                reason = ""
            received_s.append(asyncio.get_running_loop().time())
        runner.kill_for(reason)

    async def _pass_on_lease(self, helper: Helper) -> None:
        passed_s = 0.0
        while True:
            await asyncio.sleep(until_beat_s(CHECK_S))
            if (deadline_s := self._helper_deadline_s()) != passed_s:
                await helper.send(passed_s := deadline_s, self._holding.limit)

    def _helper_deadline_s(self) -> float:
        """The node acts first, since it can say why."""
        return self._holding.lease_ends_s + 2 * CHECK_S


async def _retire(runner: Runner) -> None:
    await runner.retire(reasons.VOLUME)
