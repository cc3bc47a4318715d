"""The folders of sets on this node's disk (sandbox/kept/sets.py), and of their processes."""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncGenerator, Iterator
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from idunno.base.os_errors import exists
from idunno.base.text import one_line
from idunno.ipc import refusals
from idunno.ipc.masking import Mask
from idunno.sandbox.host import folders
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import CONTAINERS, FILES, RECORD, SANDBOXES, SUBORDINATE
from idunno.worker.discarded.records import SetRecord
from idunno.worker.processes.shared_files import OUTPUT
from idunno.worker.storage.stored_files import on_disk

if TYPE_CHECKING:
    from idunno.sandbox.kept.sets import Summary
    from idunno.worker.storage.helper import Helper

log = logging.getLogger("idunno.worker")

PIECE_BYTES: Final = 256 * 1024
PATH_CHARACTERS_MAX: Final = 120
FOREIGN: Final = (OUTPUT, refusals.FILE)
"""The files in a sandbox's folder that are not the model's."""


def collect(directory: Path, parent: Path) -> Iterator[tuple[SetRecord, Path]]:
    """The records and folders of the sets in `parent`, and of the processes that a killed run of
    the node has left. Call it before any process starts."""
    left = chain(*(directory.glob(f"{name}/*/{RECORD}") for name in (SANDBOXES, CONTAINERS)))
    for file in [*parent.glob(f"*/{RECORD}"), *left]:
        try:
            yield msgspec.json.decode(file.read_bytes(), type=SetRecord), file.parent
        except (OSError, msgspec.DecodeError) as error:
            log.warning("record of discarded files not read", extra={"path": str(file.parent), "error": str(error)})


def described(record: SetRecord, summary: Summary, mask: Mask | None = None) -> SetRecord:
    """The record, with what its process has written."""
    names = summary.files if mask is None else map(mask.text, summary.files)
    files = [one_line(name, characters_max=PATH_CHARACTERS_MAX) for name in names]
    return replace(
        record, files=files, data_bytes=summary.data_bytes, has_data=summary.has_data, has_database=summary.has_database
    )


class SetFolder:
    """The folder of one process or set. A container's files need a helper, and a sandbox's only a
    thread. The modules for that are imported late, since they would slow the start of every node.
    Its coroutines raise DiskFailed, and its other methods OSError."""

    def __init__(self, path: Path) -> None:
        self.path, self.files = path, path / FILES

    def before_load(self, working: str | None) -> None:
        """`working`: that directory of a sandbox. A container's supervisor describes its layer."""
        from idunno.sandbox.kept import baselines, layers

        if working is None:
            self.path.parent.mkdir(0o700, exist_ok=True)
            self.path.mkdir(0o700, exist_ok=True)
            (self.path / SUBORDINATE).touch()
            baselines.Baseline().record(self.path)
        else:
            layers.Layer(working, "").record(self.path)
            baselines.before_load(self.path)

    def mark(self, record: SetRecord) -> None:
        """See `RECORD`, and rule 2 of a loan."""
        (self.path / record.name).touch()
        trees.write_atomically(self.path / RECORD, msgspec.json.encode(record).decode())
        trees.sync(self.path.parent)

    async def after_load(self, volume: Path | None) -> bool:
        """As `baselines.after_load`."""
        from idunno.sandbox.kept import baselines

        if not await self._has_subordinate_ids():
            return await on_disk(lambda: baselines.after_load(self.path, volume))
        async with _helper_for(self.path) as helper:
            return bool(await helper.call("after_load", str(volume or "")))

    async def summary(self, loaded_ns: int) -> Summary:
        from idunno.sandbox.kept import sets

        if not await self._has_subordinate_ids():
            return await on_disk(lambda: sets.summary(self.path, loaded_ns))
        async with _helper_for(self.path) as helper:
            return sets.Summary(*await helper.call("summary", loaded_ns))

    async def inspected(self, record: SetRecord, mask: Mask | None = None) -> SetRecord:
        """The record, with what the set has. One with nothing of worth is left as it is."""
        record = described(record, await self.summary(record.loaded_ns), mask)
        if not record.files:
            return record
        async with _helper_for(self.path) as helper:
            await helper.call("tidy_set", record.loaded_ns, FOREIGN)
            return replace(record, size=await helper.call("measure"))

    async def store(self, record: SetRecord) -> None:
        await on_disk(lambda: trees.write_atomically(self.path / RECORD, msgspec.json.encode(record).decode()))

    async def rename(self, path: Path) -> None:
        await on_disk(lambda: path.parent.mkdir(0o700, exist_ok=True))
        await on_disk(lambda: self.path.rename(path))

    async def packed(self) -> AsyncGenerator[bytes]:
        """Its files, as a copy of a volume."""
        async with _helper_for(self.path) as helper:
            sizes = [size for _, size in await helper.call("list_parts")]
            await helper.send("write_parts", list(range(len(sizes))))
            for offset in range(0, sum(sizes), PIECE_BYTES):
                yield await helper.read(min(PIECE_BYTES, sum(sizes) - offset))

    async def remove_files(self) -> None:
        if not await self._has_subordinate_ids():
            for path in await on_disk(self._folders):
                await on_disk(partial(folders.remove, path))
        elif await on_disk(self._folders):
            async with _helper_for(self.path) as helper:
                await helper.call("remove_folders")

    async def remove(self) -> None:
        await self.remove_files()
        await on_disk(lambda: folders.remove(str(self.path)))

    async def _has_subordinate_ids(self) -> bool:
        return await on_disk(lambda: exists(self.path / SUBORDINATE))

    def _folders(self) -> list[str]:
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            return [entry.path for entry in entries if entry.is_dir()]
        return []


def _helper_for(folder: Path) -> AbstractAsyncContextManager[Helper]:
    from idunno.worker.storage.helper import helper_for  # it would slow the start of every node

    return helper_for(folder)
