"""The temporary files of one task."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.disk import File
from idunno.base.errors import IdunnoError
from idunno.worker.tasks.leased_task import TaskContext

log = logging.getLogger("idunno.worker")

PIECE_BYTES: Final = 1024 * 1024


class Scratch:
    """All methods raise DiskFailed."""

    def __init__(self, context: TaskContext) -> None:
        self.disk = context.disk
        self._paths = (f"{context.temporary}/out-{number}" for number in context.file_numbers)

    @asynccontextmanager
    async def file(self, content: bytes = b"") -> AsyncIterator[str]:
        path = next(self._paths)
        try:
            async with self._opened(path) as file:
                if content:
                    await file.write(0, [content])
            yield path
        finally:
            try:
                await self.clear(path)  # a sandbox may still have a link to it
                await self.disk.remove(path)
            except IdunnoError as error:  # the next start of the node removes it
                log.warning("temporary file of a task not removed", extra={"error": str(error)})

    async def clear(self, path: str) -> None:
        async with self._opened(path) as file:
            await file.truncate(0)

    async def size(self, path: str) -> int:
        async with self._opened(path) as file:
            return await file.size()

    async def are_equal(self, path: str, other_path: str) -> bool:
        async with self._opened(path) as one, self._opened(other_path) as other:
            for offset in range(0, await one.size() + 1, PIECE_BYTES):
                if await one.read(offset, PIECE_BYTES) != await other.read(offset, PIECE_BYTES):
                    return False
        return True

    @asynccontextmanager
    async def _opened(self, path: str) -> AsyncIterator[File]:
        file = await self.disk.open(path, create=True)
        try:
            yield file
        finally:
            await file.close()
