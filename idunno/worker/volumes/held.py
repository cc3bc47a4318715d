"""One volume on its holder: opens it, gives its versions their turns, and copies and releases it.

Rule 1: A version keeps its claim between its processes. Only one that comes before it in
        `volume_versions` takes it, so the serving version waits until a new one serves or fails.
Rule 2: No process runs while the log may say that the folder is missing, since a restore then waits
        for no lease.
"""

from __future__ import annotations

import asyncio
import logging
import math
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks, is_set_within, until_beat_s
from idunno.coordinator.state_machine.schema.volumes import OpenVolume, ReportVolume
from idunno.coordinator.state_machine.state.registry import ERROR_MAX
from idunno.sandbox.host.limits import DISK_RESERVE
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.core.volume_quota import VolumeQuota
from idunno.worker.hosting.volume_access import EndProcess, Spawn, VolumeBusy
from idunno.worker.processes.runner import Runner
from idunno.worker.storage.helper import helper_for
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.copies import AtRest, Copies
from idunno.worker.volumes.holding import Holding
from idunno.worker.volumes.replacements import Replacements
from idunno.worker.volumes.writer import NO_LEASE, Writer

log = logging.getLogger("idunno.worker")

COPY_S: Final = 180.0
FIRST_COPY_S: Final = 30.0
"""After the volume is opened, and after a copy has failed once."""
NEW_FILE_S: Final = 5.0
SLOW_COPY_S: Final = 2.0
SLOW_COPY_FACTOR: Final = 20
"""A new kept file is copied NEW_FILE_S after the last copy. After a slow one, it waits for this
multiple of its time."""
CHECK_S: Final = 5.0
EXIT_CHECK_S: Final = 0.25
ROLLOUT_COPY_S: Final = 300.0
"""A rollout goes on without its copy if that fails, or takes longer until the app's stop."""
FILL_AT_STOP_S: Final = 20.0
"""How long a stopping node waits for a secondary that is being filled."""
MISSING: Final = "this node's disk lacks the folder of its volume: see `idunno docs volumes`"


class HeldVolume:
    """It works in the background until it is closed."""

    def __init__(self, holding: Holding) -> None:
        self.holding = holding
        self.changed = asyncio.Event()
        """Set it when the record may have changed."""
        self.writer = Writer(holding, self._on_size, self.changed.set)
        self._copies = Copies(holding, self.writer)
        self._replacements = Replacements(holding, self._copies)
        self.is_missing = self._is_open = False
        self._error = ""
        last = holding.record.replacement
        self._claimant = last.version if last and self.is_rollout(last.version) else 0  # as in rule 1
        self._copied_starts = -1  # the processes of which all writes are in a copy
        self._needs_copy = asyncio.Event()
        self._starts_at_stop = -1  # so that each stop sets that event once
        self._now_s = asyncio.get_running_loop().time
        self._copied_files, self._early_copy_s = 0, 0.0  # more kept files than that need a copy, from then on
        self._tasks = Tasks()
        self._tasks.begin(self._follow_record(), f"volume {holding.model}")
        self._tasks.begin(self._copy_for_ever(), f"copies of volume {holding.model}")

    @property
    def is_open(self) -> bool:
        return self._is_open

    @property
    def is_being_opened(self) -> bool:
        return not (self._is_open or self.is_missing or self._error)

    def obstacle(self, version: int) -> str:
        """Why the version may not start a process; "" if it may."""
        if not self.holding.has_lease:
            return NO_LEASE
        if self.is_missing or self.holding.record.is_missing:
            return MISSING
        if not self._is_open:
            return self._error or "its volume is being prepared"
        if self.holding.record.must_release:
            return "its volume is moving to another node"
        if self.holding.record.open_replacement is not None:
            return "the files of its volume are being replaced"
        order = self._versions()
        if version not in order:
            return "only the serving version may use its volume"
        if self._claimant in order[: order.index(version)]:
            return f"version {self._claimant} is starting with its volume"
        return self.writer.quota.obstacle(self.holding.limit) if version == self.writer.version else ""

    def check(self, version: int) -> None:
        if obstacle := self.obstacle(version):
            raise VolumeBusy(obstacle)

    def is_rollout(self, version: int) -> bool:
        return version in self._versions()[:-1]

    @asynccontextmanager
    async def turn(self, version: int, end: EndProcess) -> AsyncIterator[None]:
        """Raises VolumeBusy."""
        self.check(version)
        last, self._claimant = self._claimant, version
        if self.is_rollout(version) and last != version:
            await self._copy_before_rollout()
        async with self.writer.loading(end, partial(self.check, version)):
            yield

    async def start(self, version: int, spec: ProcessSpec, spawn: Spawn) -> Runner:
        """Raises IdunnoError."""
        if not self.writer.is_loading:
            raise VolumeBusy("its volume was set or replaced while it started: try again")
        return await self.writer.start(version, spec, spawn)

    def leave(self, version: int) -> None:
        if self._claimant == version:
            self._claimant = 0

    async def copy_now(self) -> None:
        """Raises IdunnoError."""
        if not self._is_open:
            raise VolumeBusy(f"{self.holding.model} cannot be copied now, because {self.obstacle(0)}")
        await self._copy(self.writer.paused)

    async def size(self) -> int:
        """Raises DiskFailed."""
        if self._is_open and not self.writer.quota.size:
            async with helper_for(self.holding.folder.path) as helper:
                self.writer.quota.size = await helper.call("measure")
        return self.writer.quota.size

    async def places(self) -> tuple[list[str], list[str]]:
        """Where its paths are, as in the folder of `volume get`, and all paths that it has ever
        filled. Raises DiskFailed."""
        async with helper_for(self.holding.folder.path) as helper:
            paths = self.holding.machine.configs.of(self.holding.model).volumes
            return await helper.call("places", paths), await helper.call("filled")

    async def hand_over(self) -> None:
        """Its node stops, and has ended the process. Raises IdunnoError."""
        protection = self.writer.protection
        if not self._is_open:
            return
        async with self.writer.ended():
            with suppress(TimeoutError):  # the app is down meanwhile
                async with asyncio.timeout(FILL_AT_STOP_S):
                    await protection.find_successor()
            await protection.hand_over()

    async def close(self) -> None:
        await self._tasks.end()
        await self.writer.close()

    def _versions(self) -> list[int]:
        return [one.version for one in self.holding.machine.volume_versions(self.holding.model)]

    async def _follow_record(self) -> None:
        while self.holding.is_current:
            self.changed.clear()
            try:
                await self._open()
                if self._is_open and self.holding.record.must_release:
                    await self._move()
                elif self._is_open:
                    await self._replace_files()
                    self._note_stop()
            except IdunnoError as error:
                self._on_error(error)
            with suppress(IdunnoError):  # it is repeated
                await self._report()
            pause_s = until_beat_s(CHECK_S) if self._is_open or not self._error else FIRST_COPY_S
            await is_set_within(self.changed, pause_s)

    async def _open(self) -> None:
        holding, folder, cluster = self.holding, self.holding.folder, self.holding.machine.roster.cluster
        if not holding.record.is_open:
            copy = holding.record.source_copy
            in_container = any(one.needs.container for one in holding.machine.volume_versions(holding.model)[-1:])
            await folder.create(
                cluster, partial(self._copies.unpack, copy) if copy else None, in_container=in_container
            )
            await holding.propose(OpenVolume(*holding.epoch))
        await self.writer.protection.open()
        await self._replacements.recover()
        if not await folder.exists():
            self.is_missing, self._is_open = True, False
            self.writer.kill_for(MISSING)
            await self.writer.protection.on_missing()
            return
        if self.is_missing or holding.record.is_missing:  # rule 2; this node's log may lag
            self.writer.kill_for(MISSING)
            await holding.propose(ReportVolume(*holding.epoch))
            self.is_missing = False
        await self.writer.take_over()
        await self.writer.take_back()
        if not self._is_open:
            await folder.set_cluster(cluster)
            self._is_open, self._error = True, ""
            if holding.record.keeps and not holding.record.copies:
                self._needs_copy.set()
        self.writer.quota.is_disk_low = await on_disk(lambda: shutil.disk_usage(folder.path).free) < DISK_RESERVE

    async def _move(self) -> None:
        """By a promotion, for which the app serves while the target is filled. Else by a copy."""
        protection = self.writer.protection
        if await protection.find_successor(self.holding.record.target):
            async with self.writer.ended():
                record = self.holding.record
                if not record.must_release or (record.secondary == record.target and await protection.hand_over()):
                    return
        if self.holding.record.must_release:
            await self._copies.release()

    async def _replace_files(self) -> None:
        if (replacement := self.holding.record.open_replacement) is not None:
            # The serving version must not start first, and repeat its migration.
            self._claimant = replacement.version or self._claimant
            await self._replacements.carry_out(replacement)
            if replacement.version not in self._versions():  # a later rollback needs its own copy
                self.leave(replacement.version)
            self.writer.quota, self._copied_starts = VolumeQuota(self.holding.model), -1
        await self._replacements.remove_leftovers()

    async def _report(self) -> None:
        record, troubles = self.holding.record, (self._error, self._is_full(), self.is_missing)
        if troubles != (record.error, record.is_full, record.is_missing) or record.must_release:
            await self.holding.propose(ReportVolume(*self.holding.epoch, *troubles))

    def _is_full(self) -> bool:
        return self.writer.quota.size > self.holding.limit

    def _on_size(self) -> None:
        self._copied_files = min(self._copied_files, self.writer.lent_files)  # the app has deleted some
        if self.writer.lent_files > self._copied_files and self._now_s() >= self._early_copy_s:
            self._needs_copy.set()
        if self.holding.is_current and self._is_full() != self.holding.record.is_full:
            self.changed.set()

    def _on_error(self, error: IdunnoError) -> None:
        log.warning("volume not opened or copied", extra={"model": self.holding.model, "error": str(error)})
        self._error = str(error)[:ERROR_MAX]

    async def _copy(self, at_rest: AtRest, *, precedes_rollout: bool = False) -> None:
        try:
            await self._copies.make(at_rest, precedes_rollout=precedes_rollout)
            self._error = ""
        except IdunnoError as error:
            self._on_error(error)
            raise
        finally:
            self.changed.set()

    def _is_stopped(self) -> bool:
        return self.holding.machine.registry.is_stopped(self.holding.model)

    def _note_stop(self) -> None:
        if self._is_stopped() and self._starts_at_stop != self.writer.starts:
            self._starts_at_stop = self.writer.starts
            self._needs_copy.set()

    async def _until_copy_is_due(self, pause_s: float) -> None:
        """The last writes of a stopped app are copied at its exit: the node may be off next."""
        if await is_set_within(self._needs_copy, pause_s):
            self._needs_copy.clear()
            while self._is_stopped() and (self.writer.running or self.writer.is_loading):  # noqa: ASYNC110
                await asyncio.sleep(EXIT_CHECK_S)

    async def _copy_for_ever(self) -> None:
        pause_s = FIRST_COPY_S
        while True:
            await self._until_copy_is_due(pause_s)
            if not self._is_open or (self._copied_starts == self.writer.starts and not self._error):
                continue
            ended, had_error = self.writer.starts - bool(self.writer.running), bool(self._error)
            began_s, self._copied_files, self._early_copy_s = self._now_s(), self.writer.lent_files, math.inf
            try:
                if had_error or not await self._copies.is_current():
                    await self._copy(self.writer.paused)
                pause_s, self._copied_starts = COPY_S, ended
                took_s = self._now_s() - began_s
                self._early_copy_s = self._now_s() + (SLOW_COPY_FACTOR * took_s if took_s > SLOW_COPY_S else NEW_FILE_S)
            except IdunnoError:  # it is reported
                pause_s = COPY_S if had_error else FIRST_COPY_S

    async def _copy_before_rollout(self) -> None:
        """Returns before the upload."""
        is_mirrored, is_stopping = asyncio.Event(), asyncio.Event()

        @asynccontextmanager
        async def at_rest() -> AsyncIterator[str]:
            is_stopping.set()
            async with self.writer.ended() as consistency:
                yield consistency
            is_mirrored.set()

        async def copy() -> None:
            with suppress(IdunnoError):  # it is reported
                await self._copy(at_rest, precedes_rollout=True)
            if not is_mirrored.is_set():
                is_stopping.set()
                await self._copy_without_mirror()

        task = self._tasks.begin(copy(), f"copy of volume {self.holding.model}")
        task.add_done_callback(lambda _: is_mirrored.set())
        try:
            if await is_set_within(is_mirrored, ROLLOUT_COPY_S) or is_stopping.is_set():
                await is_mirrored.wait()  # the stop and the last pass have their own timeouts
            else:
                log.warning("no copy before a rollout: it took too long", extra={"model": self.holding.model})
        finally:
            if not is_stopping.is_set():
                task.cancel()

    async def _copy_without_mirror(self) -> None:
        try:
            await self._copies.before_rollout_without_mirror()
        except (IdunnoError, TimeoutError) as error:
            log.warning("no copy before a rollout", extra={"model": self.holding.model, "error": repr(error)})
