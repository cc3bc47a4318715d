"""The life of this node's sets: from the load of a process, through its exit, to their removal.

Rule 1: Every end of a process renames its folder. Whether that is worth keeping is decided later.
Rule 2: A set ends with its deployment only after a read that a quorum has confirmed.
Rule 3: A set with a loan is part of its volume. Nothing here inspects or removes it.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, IdunnoError, NotFound, NotReady
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.ports import Log
from idunno.sandbox.host.limits import DISK_RESERVE, Limits
from idunno.sandbox.volumes.layout import DISCARDED, VOLUMES
from idunno.worker.discarded import folders
from idunno.worker.discarded.folders import SetFolder
from idunno.worker.discarded.keeper import Keeper
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import Room, SetRecord, excess, forgotten, has_deployment
from idunno.worker.storage.stored_files import on_disk

log = logging.getLogger("idunno.worker")

SWEEP_S: Final = 30.0
READ_S: Final = 30.0
PROCESS_QUOTAS: Final = 4
"""A node's sets may take so many times what one process may write."""
INSPECTIONS_AT_ONCE: Final = 2
RETRY_S: Final = 5.0
INSPECTION_MS: Final = 3_600_000
"""A set that cannot be read for so long may have data."""
TAKEOVER_S: Final = 120.0
"""How long a start waits for the set that has its files."""


class DiscardedSets:
    """The sets in a node's `directory`. Call `on_change` when a model has changed."""

    def __init__(self, node: NodeId, directory: str, limits: Limits, cluster: Log, wall_ms: Callable[[], int]) -> None:
        self._directory, self._parent = Path(directory), Path(directory, DISCARDED)
        self._limits, self._cluster, self._machine, self._wall_ms = limits, cluster, cluster.machine, wall_ms
        self.processes: dict[str, AppProcess] = {}
        self.records: dict[str, SetRecord] = {}  # of the inspected sets, and of those with a loan
        self.keeper = Keeper(node, cluster, self.processes, self.records, self._update)
        self._changed, self._inspecting = asyncio.Event(), asyncio.Semaphore(INSPECTIONS_AT_ONCE)
        self._one_change = asyncio.Lock()
        self._tasks, self._is_closed = Tasks(), False

    def open(self) -> None:
        """Call it before any process starts, and before the clean-up after a killed run."""
        for record, path in folders.collect(self._directory, self._parent):
            if record.ended_ms and path.parent == self._parent:
                self.records[record.name] = record
            else:
                self._begin_inspection(AppProcess(record, SetFolder(path)))
        self._tasks.begin(self._sweep_for_ever(), "sweep of discarded files")
        self.keeper.open()

    async def close(self) -> None:
        """The node's next start inspects the sets that are made from now on."""
        self._is_closed = True
        await self.keeper.close()
        await self._tasks.end()

    def on_change(self, model: str) -> None:
        self._changed.set()
        self.keeper.on_change(model)

    def record_of(self, name: str) -> SetRecord | None:
        return self.processes[name].record if name in self.processes else self.records.get(name)

    # -- processes ---------------------------------------------------------------------------------

    async def on_exit(self, process: AppProcess) -> None:
        """Its sandbox is about to be closed."""
        with suppress(DiskFailed):  # its inspection tries again
            await self._put_away(process)
        if not self._is_closed:
            self._begin_inspection(process)

    async def _put_away(self, process: AppProcess) -> None:
        def rename(path: Path) -> None:
            self._parent.mkdir(0o700, exist_ok=True)
            path.rename(target.path)

        if process.folder.path != (target := self._folder(process.record.name)).path:
            await on_disk(lambda: rename(process.folder.path))
            process.folder = target

    def _begin_inspection(self, process: AppProcess) -> None:
        self.processes[process.record.name] = process
        self._tasks.begin(self._inspect(process), "inspection of discarded files")

    async def _inspect(self, process: AppProcess) -> None:
        is_fresh = not (process.record.ended_ms or process.record.lent_by)
        process.record = replace(process.record, ended_ms=process.record.ended_ms or self._wall_ms())
        found = await self._inspected(process)
        claim = process.record  # a volume may have claimed it meanwhile
        awaits_volume = is_fresh and bool(found.has_data) and not claim.lent_by
        record = replace(found, lent_by=claim.lent_by, offered_to=claim.offered_to, awaits_volume=awaits_volume)
        self.records[record.name] = process.record = record
        if record.files or record.lent_by or record.offered_to:
            await self._store(record)
        if record.files and not record.lent_by:
            await self._keep_bounds()  # before anybody is told that it is kept
        self.processes.pop(record.name).is_inspected.set()
        self.on_change(record.model)

    async def _inspected(self, process: AppProcess) -> SetRecord:
        """A helper may fail to start while memory is short, and a rename on a full disk."""
        while True:
            try:
                await self._put_away(process)
                if process.record.lent_by:
                    return replace(process.record, files=[], has_data=False)
                async with self._inspecting:
                    return await process.folder.inspected(process.record, process.mask)
            except DiskFailed as error:
                log.warning("discarded files not inspected", extra=_about(process.record, error))
                if self._wall_ms() - process.record.ended_ms > INSPECTION_MS and not process.record.lent_by:
                    return replace(process.record, files=["unknown files"], has_data=True)
            await asyncio.sleep(RETRY_S)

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
        await self._update(replace(self.records[name], is_saved=True))

    def _check_kept(self, name: str) -> None:
        if (record := self.records.get(name)) is None or record.is_gone or record.lent_by:
            raise NotFound(f"the set {name[:120]} is no longer kept: run the command again")

    async def on_claimed(self, name: str, volume: str, paths: Sequence[str]) -> None:
        """The volume in the folder of this name has recorded a loan to the process or set."""
        claim = {"lent_by": volume, "offered_to": list(paths) or ["."], "has_data": False, "awaits_volume": False}
        if (process := self.processes.get(name)) is not None:
            process.record = replace(process.record, why_not_taken="", **claim)
            with suppress(DiskFailed):  # it has just been renamed, and its inspection stores the record
                await process.folder.store(process.record)
        if (record := self.records.get(name)) is not None:
            await self._update(replace(record, why_not_taken="", **claim))

    @asynccontextmanager
    async def taking(self, name: str) -> AsyncIterator[SetRecord | None]:
        """The context in which a volume ends its loan to a process that has exited. The rest of the
        set is inspected afterwards. Raises NotReady."""
        process = self.processes.get(name)
        if process is not None and not await is_set_within(process.is_inspected, TAKEOVER_S):
            raise NotReady("the files of the app's last process are not put away yet: see the node's log")
        yield self.records.get(name)
        self._release(name)

    def _release(self, name: str) -> None:
        if name not in self.processes and (record := self.records.pop(name, None)) is not None:
            taken = [path for path in record.offered_to if path != "."]
            self._begin_inspection(AppProcess(replace(record, lent_by="", taken=taken), self._folder(name)))

    async def _end_orphaned_loans(self) -> None:
        """Their volume was deleted, or the node was killed just after their end."""
        from idunno.sandbox.kept.loans import Loan  # it would slow the start of every node

        for record in [one for one in self.records.values() if one.lent_by and one.name not in self.processes]:
            if self._machine.volumes.was_deleted(int(record.lent_by.split(".")[-2])):
                await self._remove(record)
                continue
            loan = await on_disk(partial(Loan.of, self._directory / VOLUMES / record.lent_by))
            if (loan is None or loan.process != record.name) and self.records.get(record.name) is record:
                self._release(record.name)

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
        await self._end_orphaned_loans()
        await self._keep_bounds()
        if all(has_deployment(self._machine, one) and not self._is_needless(one) for one in self.records.values()):
            return
        await self._cluster.read(READ_S)  # rule 2; a volume may also await a set without changes
        async with self._one_change:
            for name in list(self.records):
                if (record := self.records.get(name)) is None or record.lent_by or name in self.processes:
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
        kept = [one for one in self.records.values() if not (one.is_gone or one.lent_by or self._is_needless(one))]
        room = Room(PROCESS_QUOTAS * self._limits.disk_bytes, await self.lacking_bytes())
        for name, why in excess(kept, room, now_ms, [one.name for one in kept if self._is_awaited(one)]).items():
            log.warning("discarded files not kept", extra={"model": self.records[name].model, "error": why})
            await self._drop(self.records[name], why)
        for record in forgotten([one for one in self.records.values() if one.is_gone], now_ms):
            await self._remove(record)

    def _is_needless(self, record: SetRecord) -> bool:
        """Whether it still has a folder, but no data that a volume lacks."""
        return not (record.files or record.is_gone or record.lent_by or self._is_awaited(record))

    def _is_awaited(self, record: SetRecord) -> bool:
        volume, paths = self._machine.volumes.find(record.model), self._machine.configs.of(record.model).volumes
        is_claimed = bool(record.offered_to) and set(paths) <= set(record.offered_to)
        return record.awaits_volume or (volume is not None and volume.takeover == record.name and not is_claimed)

    async def _drop(self, record: SetRecord, why: str) -> None:
        self.records[record.name] = record = replace(record, is_gone=True, gone_ms=self._wall_ms(), not_kept=why)
        await self._store(record)  # so that a half removed set never passes for a whole one
        await self._folder(record.name).remove_files()
        await self._store(record)  # a full disk has had no room for it

    async def _remove(self, record: SetRecord) -> None:
        self.records[record.name] = replace(record, is_gone=True)
        await self._folder(record.name).remove()
        self.records.pop(record.name, None)

    async def _update(self, record: SetRecord) -> None:
        if self.records[record.name] != record:
            self.records[record.name] = record
            await self._store(record)

    async def _store(self, record: SetRecord) -> None:
        try:
            await self._folder(record.name).store(record)
        except DiskFailed as error:  # the node's next start inspects it again
            log.warning("record of discarded files not written", extra=_about(record, error))

    def _folder(self, name: str) -> SetFolder:
        return SetFolder(self._parent / name)


def _about(record: SetRecord, error: Exception) -> dict[str, str]:
    return {"model": record.model, "error": str(error)}
