"""The life of this node's sets: from the load of a process, through its exit, to their removal.

Rule 1: Every end of a process renames its folder. Whether that is worth keeping is decided later.
Rule 2: A set ends with its deployment only after a read that a quorum has confirmed.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, IdunnoError, NotFound, NotReady
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.sandbox.host.limits import DISK_RESERVE, Limits
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.sandbox.volumes.layout import DISCARDED, VolumeMount
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.discarded import folders
from idunno.worker.discarded.folders import SetFolder
from idunno.worker.discarded.records import Room, SetRecord, excess, forgotten, guardian_of, has_deployment
from idunno.worker.hosting.own_folder import OwnFolder
from idunno.worker.processes import reasons
from idunno.worker.processes.runner import Runner
from idunno.worker.storage.stored_files import on_disk

log = logging.getLogger("idunno.worker")

SWEEP_S: Final = 30.0
READ_S: Final = 30.0
PROCESS_QUOTAS: Final = 4
"""A node's sets may take so many times what one process may write."""
INSPECTIONS_AT_ONCE: Final = 2
INSPECTIONS_MAX: Final = 120
"""The attempts for one set, over an hour."""
TAKEOVER_S: Final = 120.0
"""How long a start waits for the set that it takes over, before and after its load."""


@dataclass(slots=True)
class AppProcess:
    """A process that has loaded, until its set is inspected."""

    record: SetRecord
    folder: OwnFolder | None = None  # None: it has ended with an earlier run of the node
    runner: Runner | None = None
    is_inspected: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_serving(self) -> bool:
        return self.runner is not None and self.runner.alive and not self.runner.is_stopping


class DiscardedSets:
    """The sets in a node's `directory`. Call `on_change` when a model has changed."""

    def __init__(self, directory: str, limits: Limits, cluster: Log, wall_ms: Callable[[], int]) -> None:
        self._directory, self._parent = Path(directory), Path(directory, DISCARDED)
        self._limits, self._cluster, self._machine, self._wall_ms = limits, cluster, cluster.machine, wall_ms
        self.processes: dict[str, AppProcess] = {}
        self.records: dict[str, SetRecord] = {}  # of the inspected sets
        self._changed, self._inspecting = asyncio.Event(), asyncio.Semaphore(INSPECTIONS_AT_ONCE)
        self._one_change = asyncio.Lock()
        self._tasks, self._is_closed = Tasks(), False

    def open(self) -> None:
        """Call it before any process starts, and before the clean-up after a killed run."""
        for record in folders.collect(self._directory, self._parent):
            if record.ended_ms:
                self.records[record.name] = record
            else:
                self.processes[record.name] = AppProcess(record)
                self._tasks.begin(self._inspect(record), "inspection of discarded files")
        self._tasks.begin(self._sweep_for_ever(), "sweep of discarded files")

    async def close(self) -> None:
        """The node's next start inspects the sets that are made from now on."""
        self._is_closed = True
        await self._tasks.end()

    def on_change(self) -> None:
        self._changed.set()

    # -- processes ---------------------------------------------------------------------------------

    async def on_loaded(self, folder: OwnFolder, sandbox: Sandbox, runner: Runner) -> None:
        if (version := await self._version(folder)) is not None:
            await self._follow(self._new_record(version, folder, sandbox), folder, sandbox, runner)
        if sandbox.volume is not None and sandbox.volume.discarded:
            await self._note_takeover(sandbox.volume)

    async def _version(self, folder: OwnFolder) -> ModelRecord | None:
        """None: it was removed."""
        if self._machine.registry.version(folder.model, folder.version) is None:  # the scheduler may be ahead
            await self._cluster.read(READ_S)
        return self._machine.registry.version(folder.model, folder.version)

    def _new_record(self, version: ModelRecord, folder: OwnFolder, sandbox: Sandbox) -> SetRecord:
        return SetRecord(
            name=f"{version.model}.{version.version}.{os.urandom(6).hex()}",
            model=version.model,
            version=version.version,
            cluster=self._machine.roster.cluster,
            request=version.request,
            loaded_ns=folder.loaded_ns or 0,
            in_container=sandbox.container is not None,
            guarded_by=guardian_of(version),
        )

    async def _follow(self, record: SetRecord, folder: OwnFolder, sandbox: Sandbox, runner: Runner) -> None:
        path = Path(sandbox.folder.path if sandbox.container is None else sandbox.container.folder)

        async def make_set() -> None:
            try:
                await on_disk(partial(sandbox.folder.use, lambda: path.rename(self._parent / record.name)))
            except DiskFailed as error:
                log.warning("discarded files not kept", extra=_about(record, error))
                self._finish(_lost(replace(record, ended_ms=self._wall_ms()), str(error)))
                return
            if not self._is_closed:
                self._tasks.begin(self._inspect(record), "inspection of discarded files")

        try:
            await on_disk(partial(sandbox.folder.use, lambda: folders.prepare(path, record, self._parent)))
        except DiskFailed as error:
            log.warning("files of a process not safe from a kill of the node", extra=_about(record, error))
        if runner.alive:  # else it has served nothing, and its folder may be gone
            self.processes[record.name] = AppProcess(record, folder, runner)
            sandbox.before_removal.append(make_set)
            folder.leaves_set = True

    async def _inspect(self, record: SetRecord) -> None:
        record = await self._inspected(replace(record, ended_ms=self._wall_ms()))
        if record.files:
            await self._store(record)
            self.records[record.name] = record
            await self._keep_bounds()  # before anybody is told that it is kept
        self._finish(self.records.get(record.name, record))

    async def _inspected(self, record: SetRecord) -> SetRecord:
        """A helper may fail to start while memory is short. What stays unreadable is given up."""
        for attempts_left in reversed(range(INSPECTIONS_MAX)):
            try:
                async with self._inspecting:
                    return await self._folder(record.name).inspected(record)
            except DiskFailed as error:
                log.warning("discarded files not inspected", extra=_about(record, error))
            await asyncio.sleep(SWEEP_S if attempts_left else 0)
        return _lost(record, "its node could not read it")

    def _finish(self, record: SetRecord) -> None:
        self.records[record.name] = record
        self.processes.pop(record.name).is_inspected.set()
        self._changed.set()

    async def settle(self, model: str, timeout_s: float) -> None:
        """Wait for the sets of the model's processes that are ending, but not beyond that time."""
        ending = [one for one in self.processes.values() if one.record.model == model and not one.is_serving]
        with suppress(TimeoutError):  # they are still listed as processes
            async with asyncio.timeout(timeout_s):
                for process in ending:
                    await process.is_inspected.wait()

    # -- reading and taking over -------------------------------------------------------------------

    async def packed(self, name: str) -> AsyncGenerator[bytes]:
        """As `SetFolder.packed`. Raises NotFound, also if the set goes meanwhile."""
        self._check_kept(name)
        async with aclosing(self._folder(name).packed()) as pieces:
            async for piece in pieces:
                self._check_kept(name)
                yield piece

    def _check_kept(self, name: str) -> None:
        if (record := self.records.get(name)) is None or record.is_gone:
            raise NotFound(f"the set {name[:120]} is no longer kept: run the command again")

    async def for_volume(self, name: str, version: int, spec: ProcessSpec) -> str:
        """The files that a start of this version takes over, once their process has ended; "" if
        there are none. Raises NotReady."""
        if (process := self.processes.get(name)) is not None:
            if process.runner is not None:  # it still runs if a deploy has overtaken its restart
                await process.runner.retire(reasons.VOLUME)
            if not await is_set_within(process.is_inspected, TAKEOVER_S):
                raise NotReady("the files that its volume takes over are not inspected yet: see the node's log")
        record = self.records.get(name)
        if record is None or record.is_gone or record.in_container != bool(spec.image):
            return ""
        starting = self._machine.registry.version(record.model, version)
        may_read = version == record.version or record.guarded_by in ("", starting and deployer_of(starting))
        has_new_path = not set(spec.settings.volumes) <= set(record.offered_to)
        return str(self._folder(name).files) if may_read and has_new_path else ""

    async def _note_takeover(self, volume: VolumeMount) -> None:
        """A load waits for this, and the removal of another app's set may take long."""
        try:
            async with asyncio.timeout(TAKEOVER_S), self._one_change:
                await self._record_takeover(volume)
        except (DiskFailed, TimeoutError) as error:  # the set stays, and the next start tries again
            log.warning("takeover of discarded files not recorded", extra={"model": volume.model, "error": repr(error)})

    async def _record_takeover(self, volume: VolumeMount) -> None:
        folder = SetFolder(Path(volume.discarded).parent)
        if (record := self.records.get(folder.path.name)) is None:
            return
        taken = await folder.taken_by(volume.files)
        record = await folder.inspected(replace(record, taken=list(taken), offered_to=list(volume.paths)))
        self.records[record.name] = record
        await self._store(record)
        self._changed.set()

    # -- the bounds --------------------------------------------------------------------------------

    async def lacking_bytes(self) -> int:
        """What the disk has less than the file store and the running apps need."""
        disk = await on_disk(lambda: os.statvfs(self._directory))
        return max(0, self._limits.store_floor_bytes + 2 * DISK_RESERVE - disk.f_bavail * disk.f_frsize)

    async def _sweep_for_ever(self) -> None:
        while True:
            self._changed.clear()
            try:
                if self.records:
                    await self._sweep()
            except IdunnoError as error:
                log.warning("discarded files not removed", extra={"error": str(error)})
            await is_set_within(self._changed, SWEEP_S if self.records else None)

    async def _sweep(self) -> None:
        await self._keep_bounds()
        if all(has_deployment(self._machine, one) and not self._is_needless(one) for one in self.records.values()):
            return
        await self._cluster.read(READ_S)  # rule 2; a volume may also await a set without changes
        async with self._one_change:
            for record in list(self.records.values()):
                if record.name in self.processes:  # its inspection is about to end
                    continue
                if not has_deployment(self._machine, record):
                    await self._remove(record)
                elif self._is_needless(record):
                    await (self._drop(record, "") if record.taken else self._remove(record))

    async def _keep_bounds(self) -> None:
        try:
            async with self._one_change:
                await self._drop_excess()
        except DiskFailed as error:  # the next sweep tries again
            log.warning("discarded files not removed", extra={"error": str(error)})

    async def _drop_excess(self) -> None:
        now_ms = self._wall_ms()
        kept = [one for one in self.records.values() if not (one.is_gone or self._is_needless(one))]
        room = Room(PROCESS_QUOTAS * self._limits.disk_bytes, await self.lacking_bytes())
        for name, why in excess(kept, room, now_ms, [one.name for one in kept if self._is_awaited(one)]).items():
            log.warning("discarded files not kept", extra={"model": self.records[name].model, "error": why})
            await self._drop(self.records[name], why)
        for record in forgotten([one for one in self.records.values() if one.is_gone], now_ms):
            await self._remove(record)

    def _is_needless(self, record: SetRecord) -> bool:
        """Whether it still has a folder, but no data that a volume lacks."""
        return not (record.files or record.is_gone or self._is_awaited(record))

    def _is_awaited(self, record: SetRecord) -> bool:
        volume, paths = self._machine.volumes.find(record.model), self._machine.configs.of(record.model).volumes
        return volume is not None and volume.takeover == record.name and not set(paths) <= set(record.offered_to)

    async def _drop(self, record: SetRecord, why: str) -> None:
        self.records[record.name] = record = replace(record, is_gone=True, not_kept=why)
        await self._store(record)  # so that a half removed set never passes for a whole one
        await self._folder(record.name).remove_files()
        await self._store(record)  # a full disk has had no room for it

    async def _remove(self, record: SetRecord) -> None:
        self.records[record.name] = replace(record, is_gone=True)
        await self._folder(record.name).remove()
        del self.records[record.name]

    async def _store(self, record: SetRecord) -> None:
        try:
            await self._folder(record.name).store(record)
        except DiskFailed as error:  # the node's next start inspects it again
            log.warning("record of discarded files not written", extra=_about(record, error))

    def _folder(self, name: str) -> SetFolder:
        return SetFolder(self._parent / name)


def _lost(record: SetRecord, why: str) -> SetRecord:
    """That of a set which was never inspected, and so may have had data."""
    return replace(record, files=["unknown files"], is_gone=True, not_kept=why)


def _about(record: SetRecord, error: Exception) -> dict[str, str]:
    return {"model": record.model, "error": str(error)}
