"""The folders of secondaries. They have a volume's layout and name, one level further down, where
no sweep takes them for a volume. Coroutines raise DiskFailed."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from idunno.base.descriptors import sync_file_system
from idunno.base.os_errors import exists
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import DIGESTS, DROPPED, PARTIAL_STORES, SUBORDINATE
from idunno.worker.secondaries import roles
from idunno.worker.storage.helper import helper_for
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.folders import Epoch, VolumeFolder
from idunno.worker.volumes.kills import KILLED

SECONDARIES: Final = "secondaries"
"""Beside the folders of the node's volumes."""
SHARED_MARKS: Final = (SUBORDINATE, PARTIAL_STORES)
"""They say how the files are to be read, so the secondary has the holder's."""
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_BOOT: Final = "boot"
"""Has the id of the machine's boot in which the holder last had a secondary."""


class SecondaryFolder(VolumeFolder):
    """`volumes`: the folder of the node's volumes. `epoch`: that of the holder."""

    def __init__(self, volumes: Path, epoch: Epoch) -> None:
        super().__init__(volumes / SECONDARIES, epoch)

    async def begin(self, cluster: str, marks: Sequence[str]) -> None:
        """Make it empty."""
        await self.discard()
        await on_disk(lambda: self.path.parents[1].mkdir(0o700, exist_ok=True))
        await self.create(cluster, None, in_container=SUBORDINATE in marks)
        if PARTIAL_STORES in marks:
            await self.add_mark(PARTIAL_STORES)

    async def discard(self) -> None:
        if await on_disk(lambda: exists(self.path)):
            await self.remove()
        await self.remove_incomplete()

    async def seal(self, pairing: int) -> None:
        """Its files are whole and synced, and the holder gets no more acknowledgements."""
        await self.add_mark(_sealed(pairing))

    async def is_sealed(self, pairing: int) -> bool:
        return await self.has_mark(_sealed(pairing))

    async def note_handover(self, *, is_yielded: bool) -> None:
        """Without a yield, the files are as a kill leaves them, which the first copy should say."""
        await (self.remove_mark(KILLED) if is_yielded else self.add_mark(KILLED))


async def take_over(volume: VolumeFolder, epoch: Epoch, pairing: int) -> None:
    """Give this epoch the folder from that pairing of the last one, unless that is done."""
    received = SecondaryFolder(volume.path.parent, epoch._replace(epoch=epoch.epoch - 1))
    if await received.is_sealed(pairing):
        await on_disk(lambda: volume.replace_with(received.path))
    if await volume.has_mark(_sealed(pairing)):
        if await volume.has_mark(DROPPED) or await on_disk(lambda: os.path.lexists(volume.files / DIGESTS)):
            async with helper_for(volume.path) as helper:
                await helper.call("drop_unchanged")
        await volume.remove_mark(_sealed(pairing))


async def marks_of(folder: VolumeFolder) -> list[str]:
    return [mark for mark in SHARED_MARKS if await folder.has_mark(mark)]


async def note_boot(folder: VolumeFolder) -> None:
    """Call it before each stream."""
    paired, boot = await on_disk(lambda: _boots(folder))
    if paired != boot:
        await on_disk(lambda: trees.write_atomically(folder.path / _BOOT, boot))


async def sync(folder: VolumeFolder) -> None:
    """Its holder has all writes, and no process. So it may go on by itself after a reboot."""
    await on_disk(lambda: sync_file_system(str(folder.path)))
    await folder.remove_mark(_BOOT)


async def may_lack_writes(folder: VolumeFolder) -> bool:
    return roles.may_lack_writes(*await on_disk(lambda: _boots(folder)), has_folder=await folder.exists())


def _boots(folder: VolumeFolder) -> tuple[str, str]:
    file = folder.path / _BOOT
    return file.read_text() if exists(file) else "", _BOOT_ID.read_text()


def _sealed(pairing: int) -> str:
    return f"sealed-{pairing}"
