"""The records of a node's inspected sets and of those with a loan, in step with its disk."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from idunno.base.errors import DiskFailed
from idunno.worker.discarded.folders import SetFolder
from idunno.worker.discarded.records import SetRecord

log = logging.getLogger("idunno.worker")


class Shelf:
    """The sets in the folder `path`. A record changes at once, and then on the disk."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.records: dict[str, SetRecord] = {}
        self._writing = asyncio.Lock()

    def folder(self, name: str) -> SetFolder:
        return SetFolder(self.path / name)

    async def change(self, name: str, /, **fields: Any) -> None:
        """Does nothing if the set has gone."""
        if (old := self.records.get(name)) is not None and (new := replace(old, **fields)) != old:
            self.records[name] = new
            await self.store(name)

    async def store(self, name: str) -> None:
        async with self._writing:
            if (record := self.records.get(name)) is None:
                return
            try:
                await self.folder(name).store(record)
            except DiskFailed as error:  # the node's next start inspects it again
                log.warning("record of discarded files not written", extra={"model": record.model, "error": str(error)})

    async def drop(self, name: str, why: str, now_ms: int) -> None:
        """Delete its files, and keep its record. Raises DiskFailed."""
        await self.change(name, is_gone=True, gone_ms=now_ms, not_kept=why)  # a half removed set must not look whole
        await self.folder(name).remove_files()
        await self.store(name)  # a full disk has had no room for it

    async def remove(self, name: str) -> None:
        """Raises DiskFailed."""
        self.records[name] = replace(self.records[name], is_gone=True)
        await self.folder(name).remove()
        self.records.pop(name, None)
