"""The folders of volumes on this node's disk (sandbox/volumes/layout.py).

A folder has its proper name only while it is complete. So the name says which epoch it has.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from idunno.base.descriptors import try_lock
from idunno.base.errors import DiskFailed
from idunno.base.os_errors import exists, is_dir
from idunno.sandbox.host import folders
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import CLUSTER, FILES, FIXED_PATHS, LOCK, RELEASED, SUBORDINATE
from idunno.worker.storage.helper import Helper, helper_for
from idunno.worker.storage.stored_files import on_disk

log = logging.getLogger("idunno.worker")

LOCK_S: Final = 60.0
"""A killed process ends only after its system call, and after its memory is freed."""
LOCK_POLL_S: Final = 0.02
INCOMPLETE: Final = ".incomplete"
_NAME: Final = re.compile(rf"(.+)\.(\d+)\.(\d+)(?:{INCOMPLETE})?")


class Epoch(NamedTuple):
    """One node's time as the holder of a volume."""

    model: str
    id: int
    epoch: int


def epochs_in(parent: Path) -> set[Epoch]:
    """Those with a folder, complete or not."""
    matches = (_NAME.fullmatch(path.name) for path in parent.glob("*"))
    return {Epoch(match[1], int(match[2]), int(match[3])) for match in matches if match}


class VolumeFolder:
    """The folder of one epoch. Its methods raise DiskFailed."""

    def __init__(self, parent: Path, epoch: Epoch) -> None:
        self.path = parent / ".".join(map(str, epoch))
        self.files = self.path / FILES
        self._incomplete = Path(f"{self.path}{INCOMPLETE}")

    async def exists(self) -> bool:
        return await on_disk(lambda: is_dir(self.files))

    async def cluster(self) -> str:
        file = self.path / CLUSTER
        return await on_disk(lambda: file.read_text() if exists(file) else "")

    async def set_cluster(self, cluster: str) -> None:
        if await self.cluster() != cluster:
            await on_disk(lambda: trees.write_atomically(self.path / CLUSTER, cluster))

    async def has_mark(self, name: str) -> bool:
        return await on_disk(lambda: exists(self.path / name))

    async def add_mark(self, name: str) -> None:
        """A mark is an empty file, which also fits on a full disk."""
        await on_disk((self.path / name).touch)
        await on_disk(lambda: trees.sync(self.path))

    async def remove_mark(self, name: str) -> None:
        if await self.has_mark(name):
            await on_disk((self.path / name).unlink)
            await on_disk(lambda: trees.sync(self.path))

    async def create(
        self, cluster: str, fill: Callable[[Helper], Awaitable[None]] | None, *, in_container: bool
    ) -> None:
        """`fill` unpacks a copy. Without it, the volume is empty."""
        if await self.cluster() == cluster and await self.exists():
            return
        await self.remove_incomplete()
        await on_disk(lambda: self._begin(cluster, in_container=in_container))
        if fill is None:
            await on_disk((self._incomplete / FILES).mkdir)
        else:
            async with helper_for(self._incomplete) as helper:
                await fill(helper)
        await on_disk(lambda: self.replace_with(self._incomplete))

    @asynccontextmanager
    async def locked(self) -> AsyncIterator[int]:
        """Wait until all writers have ended. Whoever inherits the descriptor keeps the lock."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + LOCK_S
        with await on_disk(self._open_lock) as file:
            while not try_lock(file.fileno()):
                if loop.time() > deadline_s:
                    raise DiskFailed(f"an earlier process still has the volume: find it with `fuser {file.name}`")
                await asyncio.sleep(LOCK_POLL_S)
            yield file.fileno()

    async def prepare_start(self, *, in_container: bool) -> None:
        """Call it with the lock."""
        await self.remove_mark(RELEASED)
        if in_container:
            await self.add_mark(SUBORDINATE)
        elif await self.has_mark(SUBORDINATE):
            async with helper_for(self.path) as helper:
                await helper.call("take_back")
            await self.remove_mark(SUBORDINATE)

    async def remove(self) -> None:
        await self.remove_incomplete()
        async with self.locked():
            await on_disk(lambda: self.path.rename(self._incomplete))
        await self.remove_incomplete()

    async def remove_incomplete(self) -> None:
        if await on_disk(lambda: exists(self._incomplete)):
            async with helper_for(self._incomplete) as helper:
                await helper.call("remove")
            await on_disk(lambda: folders.remove(str(self._incomplete)))

    def _open_lock(self) -> BinaryIO:
        (self.path / LOCK).touch()
        return (self.path / LOCK).open("rb")

    def _begin(self, cluster: str, *, in_container: bool) -> None:
        self.path.parent.mkdir(0o700, exist_ok=True)
        self._incomplete.mkdir(0o700)
        trees.write_atomically(self._incomplete / CLUSTER, cluster)
        (self._incomplete / FIXED_PATHS).touch()
        if in_container:
            (self._incomplete / SUBORDINATE).touch()

    def replace_with(self, complete: Path) -> None:
        """Give that folder its name. Raises OSError."""
        if exists(self.path):  # a restored cluster repeats epochs
            kept = self.path.rename(f"{self.path}.kept-{os.urandom(4).hex()}")
            log.warning("folder of a volume renamed and kept", extra={"path": str(kept)})
        trees.sync(complete)
        complete.rename(self.path)
        for folder in {complete.parent, *self.path.parents[:2]}:
            trees.sync(folder)
