# Reserves disk space with a placeholder file.
#
# Rule 1: a reserve shrinks only if something is written in its place, or if less is wanted. One
#         that cannot grow stays as it is.
# Rule 2: one lock covers everything that changes the file. It is held until the write that needs
#         the space is done, so that no other task takes back the freed space in the meantime.
# Rule 3: on a full disk other programs may at once take each byte that is freed. So no more is
#         freed than is needed.
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

from idunno.base.disk import Disk, File
from idunno.base.errors import DiskFailed, NotFound

log = logging.getLogger("idunno.consensus")

RESERVE_PATH: Final = "log/reserve"
"""The log's reserve. That of the next snapshot is the snapshot's own file."""
LEAST_BYTES: Final = 64 * 1024
"""The least that is freed for a small file, because file systems give space in larger pieces than
it has bytes."""


class Reserve:
    """The file `path`. Its directory must exist."""

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk, self._path = disk, path
        self.held_bytes = 0
        """How many bytes are held, as far as is known: see `find`."""
        self._lock = asyncio.Lock()

    async def find(self) -> None:
        """Call this at the start: what an earlier process held serves at once. Raises
        DiskFailed."""
        directory, _, name = self._path.rpartition("/")
        self.held_bytes = sum(entry.size for entry in await self._disk.list(directory) if entry.name == name)

    async def hold(self, *sizes: int) -> None:
        """Hold as many bytes as the first of `sizes` that there is space for. They are in falling
        order. Raises nothing."""
        async with self._lock:
            if self.held_bytes == sizes[0]:
                return
            try:
                file = await self._disk.open(self._path, create=True)
                try:
                    await self._resize(file, sizes)
                finally:
                    await file.close()
            except DiskFailed as error:
                log.warning("the disk reserve could not be made", extra={"path": self._path, "problem": str(error)})

    async def _resize(self, file: File, sizes: tuple[int, ...]) -> None:
        self.held_bytes = has = await file.size()
        if has > sizes[0]:
            await file.truncate(sizes[0])
            self.held_bytes = sizes[0]
            return
        free = (await self._disk.space()).free_bytes
        for size in sizes:
            # A larger size is not tried: it would fill the disk for a moment, and other writes
            # would fail.
            if has < size <= has + free:
                try:
                    await file.allocate(size)
                except DiskFailed:  # other programs were faster
                    await file.truncate(has)
                    continue
                self.held_bytes = size
                return

    async def write(self, size: int, work: Callable[[], Awaitable[None]]) -> None:
        """Do `work`, which writes up to `size` bytes. If the disk is too full for it, do it in the
        place of as much of the reserve.

        Raises what `work` raises. `work` may be done twice.
        """
        try:
            await work()
        except DiskFailed:
            async with self._lock:
                if not await self._give_free(max(size, LEAST_BYTES)):
                    raise
                await work()

    async def _give_free(self, size: int) -> bool:
        """Returns False if the reserve has less, or if the disk is not full: then the write fails
        for another reason."""
        if self.held_bytes < size:
            return False
        try:
            if not (await self._disk.space()).is_cramped:
                return False
            file = await self._disk.open(self._path)
            try:
                await file.truncate(self.held_bytes - size)
            finally:
                await file.close()
        except NotFound:  # the file was removed to get the space: it is free already
            self.held_bytes = 0
        except DiskFailed as error:
            log.warning("the disk reserve could not be freed", extra={"path": self._path, "problem": str(error)})
            return False
        else:
            self.held_bytes -= size
        log.error("the disk is full: its reserve is used", extra={"path": self._path, "left_bytes": self.held_bytes})
        return True

    @contextlib.asynccontextmanager
    async def lent(self) -> AsyncIterator[None]:
        """Within this context the file belongs to the caller, which writes over it, renames it or
        removes it. `hold` finds what is left."""
        async with self._lock:
            self.held_bytes = 0
            yield
