# Remembers across restarts which models this node has loaded quickly.
#
# Rule 1: The file is only a hint. A model that is missing from it is loaded once, and timed.
# Rule 2: It counts only for the software that wrote it, so an upgrade loads each model once.
from __future__ import annotations

import asyncio
import logging
import os
import site
import sys
from typing import Final

import msgspec

from idunno import __version__
from idunno.base.disk import Disk
from idunno.base.errors import IdunnoError, NotFound
from idunno.base.tasks import Tasks

log = logging.getLogger("idunno.worker")

FILE: Final = "quick-loads.json"
ENTRIES_MAX: Final = 10_000
FILE_BYTES_MAX: Final = 100 * ENTRIES_MAX
SAVE_S: Final = 5.0
"""Models are often deployed in series, and each save is a sync."""
_PACKAGES: Final = [name for folder in site.getsitepackages() if os.path.isdir(folder) for name in os.listdir(folder)]
SOFTWARE: Final = " ".join([sys.version, __version__, *sorted(one for one in _PACKAGES if one.endswith(".dist-info"))])


class QuickLoads:
    """A model is named by a digest of its kind and files, so its copies are timed once."""

    def __init__(self, disk: Disk) -> None:
        self._disk, self._tasks = disk, Tasks()
        self._digests: dict[str, None] = {}  # least recently used first
        self._is_saved = True
        self._saving = asyncio.Lock()

    async def open(self) -> None:
        try:
            content = await self._disk.read_all(FILE, bytes_max=FILE_BYTES_MAX)
            entries = msgspec.json.decode(content, type=list[str])
            self._digests = dict.fromkeys(entries[1:] if entries[:1] == [SOFTWARE] else ())
        except NotFound:
            return
        except (IdunnoError, msgspec.DecodeError, UnicodeDecodeError) as error:
            log.warning("load times not read: models are timed again", extra={"error": str(error)})

    async def close(self) -> None:
        async with self._saving:
            await self._tasks.end()
        if not self._is_saved:
            await self._save()

    def has(self, digest: str) -> bool:
        if digest in self._digests:
            self._digests[digest] = self._digests.pop(digest)
        return digest in self._digests

    def record(self, digest: str, *, is_quick: bool) -> None:
        if self.has(digest) == is_quick:
            return
        if is_quick:
            self._digests[digest] = None
        else:
            del self._digests[digest]
        if len(self._digests) > ENTRIES_MAX:
            del self._digests[next(iter(self._digests))]
        if self._is_saved:
            self._is_saved = False
            self._tasks.begin(self._save_soon(), "save load times")

    async def _save_soon(self) -> None:
        await asyncio.sleep(SAVE_S)
        await self._save()

    async def _save(self) -> None:
        async with self._saving:
            self._is_saved = True
            try:
                await self._disk.replace(FILE, msgspec.json.encode([SOFTWARE, *self._digests]))
            except IdunnoError as error:
                log.warning("load times not saved", extra={"error": str(error)})
