"""Removes the sets that are not needed any more, or that exceed the bounds.

Rule 1: A set ends with its deployment only after a read that a quorum has confirmed.
Rule 2: A set with a loan is part of its volume. Nothing here removes it.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Container
from typing import Final

from idunno.base.errors import DiskFailed
from idunno.coordinator.ports import Log
from idunno.sandbox.host.limits import DISK_RESERVE, Limits
from idunno.worker.discarded.records import Room, SetRecord, excess, forgotten, has_deployment
from idunno.worker.discarded.shelf import Shelf
from idunno.worker.storage.stored_files import on_disk

log = logging.getLogger("idunno.worker")

READ_S: Final = 30.0
PROCESS_QUOTAS: Final = 4
"""A node's sets may take so many times what one process may write."""


class Sweeper:
    """`unfinished`: the live names of the sets whose inspection has not ended."""

    def __init__(
        self, shelf: Shelf, unfinished: Container[str], limits: Limits, cluster: Log, wall_ms: Callable[[], int]
    ) -> None:
        self._shelf, self._records, self._unfinished = shelf, shelf.records, unfinished
        self._limits, self._cluster, self._machine, self._wall_ms = limits, cluster, cluster.machine, wall_ms
        self._one_change = asyncio.Lock()

    async def sweep(self) -> None:
        """Raises IdunnoError."""
        await self.keep_bounds()
        if all(has_deployment(self._machine, one) and not self._is_needless(one) for one in self._records.values()):
            return
        await self._cluster.read(READ_S)  # rule 1; a volume may also await a set without changes
        async with self._one_change:
            for name in list(self._records):
                if (record := self._records.get(name)) is None or record.lent_by or name in self._unfinished:
                    continue
                if not has_deployment(self._machine, record) or (self._is_needless(record) and not record.taken):
                    await self._shelf.remove(name)
                elif self._is_needless(record):
                    await self._shelf.drop(name, "", self._wall_ms())

    async def keep_bounds(self) -> None:
        try:
            async with self._one_change:
                await self._drop_excess()
        except DiskFailed as error:  # the next sweep tries again
            log.warning("discarded files not removed", extra={"error": str(error)})

    async def _drop_excess(self) -> None:
        room, now_ms = await self._room(), self._wall_ms()
        kept = [one for one in self._records.values() if not (one.is_gone or one.lent_by or self._is_needless(one))]
        for name, why in excess(kept, room, now_ms, [one.name for one in kept if self._is_awaited(one)]).items():
            if (record := self._records.get(name)) is not None and not record.lent_by:  # a volume may just have come
                log.warning("discarded files not kept", extra={"model": record.model, "error": why})
                await self._shelf.drop(name, why, now_ms)
        for record in forgotten([one for one in self._records.values() if one.is_gone and not one.lent_by], now_ms):
            await self._shelf.remove(record.name)

    async def _room(self) -> Room:
        disk = await on_disk(lambda: os.statvfs(self._shelf.path.parent))
        lacking_bytes = self._limits.store_floor_bytes + 2 * DISK_RESERVE - disk.f_bavail * disk.f_frsize
        return Room(PROCESS_QUOTAS * self._limits.disk_bytes, max(0, lacking_bytes))

    def _is_needless(self, record: SetRecord) -> bool:
        """Whether it still has a folder, but no data that a volume lacks."""
        return not (record.files or record.is_gone or record.lent_by or self._is_awaited(record))

    def _is_awaited(self, record: SetRecord) -> bool:
        volume, paths = self._machine.volumes.find(record.model), self._machine.configs.of(record.model).volumes
        is_claimed = bool(record.offered_to) and set(paths) <= set(record.offered_to)
        return bool(record.awaits_volume) or (volume is not None and volume.takeover == record.name and not is_claimed)
