"""The life of this node's sets, from the exit of a process on. sweeper.py removes them.

Rule 1: Every end of a process renames its folder. Whether that is worth keeping is decided later.
Rule 2: A set with a loan is part of its volume. It is inspected once that has taken its files.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, IdunnoError, NotFound, NotReady
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.ports import Log
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.volumes.layout import DISCARDED, VOLUMES
from idunno.worker.discarded import folders
from idunno.worker.discarded.folders import SetFolder
from idunno.worker.discarded.keeper import Keeper
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord, last_stored, with_files_of
from idunno.worker.discarded.scratch import has_only_scratch
from idunno.worker.discarded.shelf import Shelf
from idunno.worker.discarded.sweeper import Sweeper
from idunno.worker.storage.stored_files import on_disk

log = logging.getLogger("idunno.worker")

SWEEP_S: Final = 30.0
INSPECTIONS_AT_ONCE: Final = 2
RETRY_S: Final = 5.0
INSPECTION_MS: Final = 3_600_000
"""A set that cannot be read for so long may have data."""
TAKEOVER_S: Final = 120.0
"""How long a start waits for the set that has its files."""


class DiscardedSets:
    """The sets in a node's `directory`. Call `on_change` when a model has changed."""

    def __init__(self, node: NodeId, directory: str, limits: Limits, cluster: Log, wall_ms: Callable[[], int]) -> None:
        self._directory, self._shelf = Path(directory), Shelf(Path(directory, DISCARDED))
        self._machine, self._wall_ms = cluster.machine, wall_ms
        self.processes: dict[str, AppProcess] = {}  # until their sets are inspected
        self.records = self._shelf.records
        self.keeper = Keeper(node, cluster, self.processes, self._shelf, wall_ms)
        self.before_baseline: Callable[[str], Awaitable[None]] | None = None
        """Gets the name of a model whose process has loaded with its volume."""
        self._sweeper = Sweeper(self._shelf, self.processes, limits, cluster, wall_ms)
        self._changed, self._inspecting = asyncio.Event(), asyncio.Semaphore(INSPECTIONS_AT_ONCE)
        self._tasks, self._is_closed = Tasks(), False

    def open(self) -> None:
        """Call it before any process starts, and before the clean-up after a killed run."""
        found = list(folders.collect(self._directory, self._shelf.path))
        upgraded = last_stored([record for record, _ in found])
        for record, path in found:
            if record.ended_ms and path.parent == self._shelf.path and record.name not in upgraded:
                self.records[record.name] = record
            else:
                is_stored = record.is_stored or record.has_data is None
                self._begin_inspection(AppProcess(replace(record, is_stored=is_stored), SetFolder(path)))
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
        return self.records.get(name) or (self.processes[name].record if name in self.processes else None)

    # -- the end of a process ----------------------------------------------------------------------

    async def on_exit(self, process: AppProcess) -> None:
        """Its sandbox is about to be closed."""
        with suppress(DiskFailed):  # its inspection tries again
            await process.move_to(self._shelf.folder(process.record.name))
        if process.runner is not None and process.runner.has_ended_cleanly:  # no request was cut off
            await process.change(scratch=[])
        if not self._is_closed:
            self._begin_inspection(process)

    async def settle(self, model: str, timeout_s: float) -> None:
        """Wait for the sets of the model's processes that are ending, but not beyond that time."""
        ending = [one for one in self.processes.values() if one.record.model == model and not one.is_serving]
        with suppress(TimeoutError):  # they are still listed as processes
            async with asyncio.timeout(timeout_s):
                for process in ending:
                    await process.is_inspected.wait()

    def _begin_inspection(self, process: AppProcess) -> None:
        self.processes[process.record.name] = process
        self._tasks.begin(self._inspect(process), "inspection of discarded files")

    async def _inspect(self, process: AppProcess) -> None:
        found = await self._inspected(process, process.record.ended_ms or self._wall_ms())
        record = _ended(process.record, found)
        if process.has_only_stood_in:
            record = replace(record, has_data=False, awaits_volume=False)
        self.records[found.name] = process.record = record
        if record.files or record.lent_by or record.offered_to:
            await self._shelf.store(record.name)
        if record.files and not record.lent_by:
            await self._sweeper.keep_bounds()  # before anybody is told that it is kept
        self.processes.pop(record.name).is_inspected.set()
        self.on_change(record.model)

    async def _inspected(self, process: AppProcess, ended_ms: int) -> SetRecord:
        """A helper may fail to start while memory is short, and a rename on a full disk."""
        give_up_ms = self._wall_ms() + INSPECTION_MS
        while True:
            record = replace(process.record, ended_ms=ended_ms)
            try:
                await process.move_to(self._shelf.folder(record.name))
                if record.lent_by:
                    return record
                async with self._inspecting:
                    return await process.folder.inspected(record, process.mask)
            except DiskFailed as error:
                log.warning("discarded files not inspected", extra={"model": record.model, "error": str(error)})
                if self._wall_ms() > give_up_ms and not record.lent_by:
                    return replace(record, files=["unknown files"], has_data=True, awaits_volume=False)
            await asyncio.sleep(RETRY_S)

    # -- reading -----------------------------------------------------------------------------------

    async def packed(self, name: str) -> AsyncGenerator[bytes]:
        """As `SetFolder.packed`. Raises NotFound, also if the set goes meanwhile."""
        self._check_kept(name)
        async with aclosing(self._shelf.folder(name).packed()) as pieces:
            async for piece in pieces:
                self._check_kept(name)
                yield piece
        await self._shelf.change(name, is_saved=True)

    def _check_kept(self, name: str) -> None:
        if (record := self.records.get(name)) is None or record.is_gone or record.lent_by:
            raise NotFound(f"the set {name[:120]} is no longer kept: run the command again")

    # -- loans -------------------------------------------------------------------------------------

    async def on_claimed(self, name: str, volume: str, paths: Sequence[str]) -> None:
        """The volume in the folder of this name has recorded a loan to the process or set."""
        claim = {"lent_by": volume, "offered_to": list(paths) or ["."], "has_data": False, "awaits_volume": False}
        if name in self.records:
            await self._shelf.change(name, why_not_taken="", **claim)
        elif name in self.processes:
            await self.processes[name].change(why_not_taken="", **claim)

    @asynccontextmanager
    async def taking(self, name: str) -> AsyncIterator[SetRecord | None]:
        """The context in which a volume ends its loan to a process that has exited. The rest of the
        set is inspected afterwards. Raises NotReady."""
        await self._until_put_away(name)
        yield self.records.get(name)
        self._release(name)

    async def remove_lent(self, name: str) -> None:
        """Another node has taken its volume over, with these files. Raises NotReady, DiskFailed."""
        await self._until_put_away(name)
        if name in self.records:
            await self._shelf.remove(name)

    async def _until_put_away(self, name: str) -> None:
        process = self.processes.get(name)
        if process is not None and not await is_set_within(process.is_inspected, TAKEOVER_S):
            raise NotReady("the files of the app's last process are not put away yet: see the node's log")

    def _release(self, name: str) -> None:
        if name not in self.processes and (record := self.records.pop(name, None)) is not None:
            taken = [path for path in record.offered_to if path != "."]
            rest = replace(record, lent_by="", taken=taken, awaits_volume=False)
            self._begin_inspection(AppProcess(rest, self._shelf.folder(name)))

    async def _end_orphaned_loans(self) -> None:
        """Their volume was deleted, or the node was killed just after their end."""
        from idunno.sandbox.kept.loans import Loan  # it would slow the start of every node

        for record in [one for one in self.records.values() if one.lent_by and one.name not in self.processes]:
            loan = await on_disk(partial(Loan.of, self._directory / VOLUMES / record.lent_by))
            if self.records.get(record.name) is not record:
                continue
            if self._machine.volumes.was_deleted(int(record.lent_by.split(".")[-2])):
                await self._shelf.remove(record.name)
            elif loan is None or loan.process != record.name:
                self._release(record.name)

    # -- the sweep ---------------------------------------------------------------------------------

    async def _sweep_for_ever(self) -> None:
        await self._pass_over_stored_sets()
        while True:
            self._changed.clear()
            try:
                if self.records:
                    await self._end_orphaned_loans()
                    await self._sweeper.sweep()
            except IdunnoError as error:
                log.warning("discarded files not removed", extra={"error": str(error)})
            await is_set_within(self._changed, SWEEP_S if self.records else None)

    async def _pass_over_stored_sets(self) -> None:
        """So that no earlier set of 0.8.0 counts as the last one at the node's next start."""
        for record in [one for one in self.records.values() if one.awaits_volume is None]:
            await self._shelf.change(record.name, awaits_volume=False)


def _ended(now: SetRecord, found: SetRecord) -> SetRecord:
    """The record of a set. A volume may have claimed it during the inspection that has `found`."""
    record = replace(with_files_of(now, found), ended_ms=found.ended_ms)
    if record.lent_by:
        return replace(record, files=[], has_data=False, awaits_volume=False)
    if now.has_data is None and now.files and not found.files:  # release 0.8.0 has counted more kinds of files
        return replace(now, awaits_volume=False)
    is_moved = record.is_stored and bool(record.offered_to)  # a takeover changes the times of the rest
    has_data = bool(record.has_data) and not (is_moved or has_only_scratch(record))
    return replace(record, has_data=has_data, awaits_volume=has_data and found.awaits_volume is None)
