# Moves blocks that do not match their hash to quarantine/ in the data directory.
#
# Rule 1: one wrong read says little, because a cable or a memory module may be at fault. A block
#         that is read wrongly twice comes here.
# Rule 2: it may be the last copy. So each scrub reads it again, and it goes back to the store when
#         it is right after all. It is removed when the block has its copies again, here or
#         elsewhere, when nothing refers to it, or when the disk is full (sweep.py).
from __future__ import annotations

from typing import Final

from idunno.base.disk import Disk
from idunno.base.errors import NotFound
from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.core.block_id import Digest

DIRECTORY: Final = "quarantine"
_PIECE_BYTES: Final = 512 * 1024


async def size_if_whole(disk: Disk, path: str, block: BlockId) -> int:
    """The file's length in bytes if its content is the block, otherwise 0. Raises NotFound,
    DiskFailed."""
    digest, at = Digest(), 0
    file = await disk.open(path, direct=True)
    try:
        while at <= BLOCK_BYTES_MAX:
            piece = await file.read_view(at, _PIECE_BYTES, also=digest.update)
            at += len(piece)
            if len(piece) < _PIECE_BYTES:
                break
    finally:
        await file.close()
    return at if 0 < at <= BLOCK_BYTES_MAX and digest.block() == block else 0


class Quarantine:
    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def take(self, path: str, block: BlockId) -> None:
        """Move a file here, durably. The caller must sync the directory that it leaves afterwards.
        Raises NotFound, DiskFailed."""
        await self._disk.rename(path, f"{DIRECTORY}/{block}")
        await self._disk.sync_directory(DIRECTORY)

    async def blocks(self) -> list[BlockId]:
        return [BlockId(entry.name) for entry in await self._disk.list(DIRECTORY) if not entry.is_directory]

    async def size_if_whole(self, block: BlockId) -> int:
        """See above."""
        return await size_if_whole(self._disk, f"{DIRECTORY}/{block}", block)

    async def give_back(self, block: BlockId, path: str) -> None:
        """Raises NotFound, DiskFailed."""
        await self._disk.rename(f"{DIRECTORY}/{block}", path)

    async def remove(self, block: BlockId) -> None:
        """Raises DiskFailed."""
        try:
            await self._disk.remove(f"{DIRECTORY}/{block}")
        except NotFound:
            return
