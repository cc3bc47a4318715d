"""The temporary files of a worker's tasks."""

from __future__ import annotations

import hashlib
import itertools
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.disk import Disk, opened
from idunno.base.errors import IdunnoError
from idunno.jobs.store import digest_of

log = logging.getLogger("idunno.worker")

PIECE_BYTES: Final = 1024 * 1024


class Scratch:
    """A folder of temporary files. All methods raise DiskFailed."""

    def __init__(self, disk: Disk, folder: str) -> None:
        self.disk, self._folder = disk, folder
        self._numbers = itertools.count()  # job ids are not valid file names

    async def open(self) -> None:
        """Make the folder, and remove what an earlier process has left."""
        await self.disk.make_directory(self._folder)
        for entry in await self.disk.list(self._folder):
            if entry.name.startswith("out-"):
                await self.disk.remove(f"{self._folder}/{entry.name}")

    def new_path(self) -> str:
        return f"{self._folder}/out-{next(self._numbers)}"

    @asynccontextmanager
    async def file(self, content: bytes = b"") -> AsyncIterator[str]:
        path = self.new_path()
        try:
            async with opened(self.disk, path, create=True) as file:
                if content:
                    await file.write(0, [content])
            yield path
        finally:
            await self.discard(path)

    async def discard(self, path: str) -> None:
        """Remove a file if it exists, and free its space even if a sandbox has a link to it."""
        try:
            await self.clear(path)
            await self.disk.remove(path)
        except IdunnoError as error:  # the next start of the node removes it
            log.warning("temporary file of a task not removed", extra={"error": str(error)})

    async def clear(self, path: str) -> None:
        async with opened(self.disk, path, create=True) as file:
            await file.truncate(0)

    async def size(self, path: str) -> int:
        async with opened(self.disk, path, create=True) as file:
            return await file.size()

    async def digest(self, path: str) -> str:
        """As `Store.digests` gives it."""
        hashed = hashlib.sha256()
        async with opened(self.disk, path, create=True) as file:
            for offset in range(0, await file.size(), PIECE_BYTES):
                hashed.update(await file.read(offset, PIECE_BYTES))
        return digest_of(hashed)

    async def are_equal(self, path: str, other_path: str) -> bool:
        async with opened(self.disk, path, create=True) as one, opened(self.disk, other_path, create=True) as other:
            for offset in range(0, await one.size() + 1, PIECE_BYTES):
                if await one.read(offset, PIECE_BYTES) != await other.read(offset, PIECE_BYTES):
                    return False
        return True
