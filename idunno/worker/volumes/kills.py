"""Remembers on the disk whether a volume's process was killed since the last copy."""

from __future__ import annotations

from typing import Final

from idunno.worker.volumes.folders import VolumeFolder

STARTED: Final = "started"
"""Exists from the start of a process until its end is noted, and so after a power failure."""
KILLED: Final = "killed"


class Kills:
    """The marks in one folder. Its methods raise DiskFailed."""

    def __init__(self, folder: VolumeFolder) -> None:
        self._folder = folder
        self._is_in_copy = False  # the copy that is being made follows all kills

    async def on_start(self) -> None:
        await self._folder.add_mark(STARTED)

    async def on_end(self, *, is_clean: bool) -> None:
        """Only the first call after a start counts."""
        if not is_clean and await self._folder.has_mark(STARTED):
            self._is_in_copy = False
            await self._folder.add_mark(KILLED)
        await self._folder.remove_mark(STARTED)

    async def exist(self) -> bool:
        return await self._folder.has_mark(KILLED)

    async def begin_copy(self) -> bool:
        """Returns whether it follows a kill."""
        self._is_in_copy = await self.exist()
        return self._is_in_copy

    async def end_copy(self) -> None:
        if self._is_in_copy:
            await self._folder.remove_mark(KILLED)
