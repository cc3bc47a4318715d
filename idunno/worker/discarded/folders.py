"""The folders of sets on this node's disk (sandbox/volumes/discarded.py)."""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncGenerator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from idunno.base.text import one_line
from idunno.models.hosted.changed_files import NAMES_SHOWN
from idunno.sandbox.host import folders
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.changes import Change
from idunno.sandbox.volumes.layout import CONTAINERS, FILES, RECORD, SANDBOXES, SUBORDINATE
from idunno.worker.discarded.records import SetRecord
from idunno.worker.hosting.own_folder import FOREIGN, PATH_CHARACTERS_MAX
from idunno.worker.storage.stored_files import on_disk

if TYPE_CHECKING:
    from idunno.worker.volumes.helper import Helper

log = logging.getLogger("idunno.worker")

PIECE_BYTES: Final = 256 * 1024


def prepare(folder: Path, record: SetRecord, parent: Path) -> None:
    """Mark a running process's folder, so that it becomes a set in `parent` even if the node is
    killed. Raises OSError."""
    parent.mkdir(0o700, exist_ok=True)
    if record.in_container:
        (folder / SUBORDINATE).touch()
    trees.write_atomically(folder / RECORD, msgspec.json.encode(record).decode())


def collect(directory: Path, parent: Path) -> list[SetRecord]:
    """Make sets of what a killed run of the node has left, and return the records of all. Call it
    before any process starts."""
    left = chain(*(directory.glob(f"{name}/*/{RECORD}") for name in (SANDBOXES, CONTAINERS)))
    records = []
    for file in [*parent.glob(f"*/{RECORD}"), *left]:
        try:
            record = msgspec.json.decode(file.read_bytes(), type=SetRecord)
            file.parent.rename(parent / record.name)
            records.append(record)
        except (OSError, msgspec.DecodeError) as error:
            log.warning("discarded files not kept", extra={"path": str(file.parent), "error": str(error)})
    return records


class SetFolder:
    """The folder of one set. Its methods raise DiskFailed."""

    def __init__(self, path: Path) -> None:
        self.path, self.files = path, path / FILES

    async def inspected(self, record: SetRecord) -> SetRecord:
        """The record, with what the set has beside the paths that a volume has taken."""
        async with _helper_for(self.path) as helper:
            await helper.call("tidy_set", FOREIGN)
            size = await helper.call("measure")
            data_bytes, found = await helper.call("changes", record.loaded_ns, record.taken)
        changes = [Change(*one) for one in found]
        files = [one_line(one.path, characters_max=PATH_CHARACTERS_MAX) for one in changes[: NAMES_SHOWN + 1]]
        has_database = any(one.is_database for one in changes)
        return replace(record, size=size, data_bytes=data_bytes, files=files, has_database=has_database)

    async def taken_by(self, volume_files: str) -> Sequence[str]:
        """Its paths whose files that volume has."""
        async with _helper_for(Path(volume_files).parent) as helper:
            return list(await helper.call("taken_from", self.path.name))

    async def store(self, record: SetRecord) -> None:
        await on_disk(lambda: trees.write_atomically(self.path / RECORD, msgspec.json.encode(record).decode()))

    async def packed(self) -> AsyncGenerator[bytes]:
        """Its files, as a copy of a volume."""
        async with _helper_for(self.path) as helper:
            sizes = [size for _, size in await helper.call("list_parts")]
            await helper.send("write_parts", list(range(len(sizes))))
            for offset in range(0, sum(sizes), PIECE_BYTES):
                yield await helper.read(min(PIECE_BYTES, sum(sizes) - offset))

    async def remove_files(self) -> None:
        if await on_disk(self._has_folders):
            async with _helper_for(self.path) as helper:
                await helper.call("tidy_set", [])
                await helper.call("remove")

    async def remove(self) -> None:
        await self.remove_files()
        await on_disk(lambda: folders.remove(str(self.path)))

    def _has_folders(self) -> bool:
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            return any(entry.is_dir() for entry in entries)
        return False


def _helper_for(folder: Path) -> AbstractAsyncContextManager[Helper]:
    from idunno.worker.volumes.helper import helper_for  # it would slow the start of every node

    return helper_for(folder)
