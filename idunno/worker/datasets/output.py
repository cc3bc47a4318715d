"""The output folder of a run. Each change is confirmed first, and names the version that it
replaces (`idunno docs internals/datasets`)."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, PermissionDenied
from idunno.jobs import urls
from idunno.jobs.datasets.delta import LOG
from idunno.jobs.datasets.manifest import BYTES_MAX, MAGIC, MANIFEST
from idunno.jobs.store import ABSENT, SPECIAL, Copy, Entry, Store
from idunno.worker.storage.scratch import Scratch

log = logging.getLogger("idunno.worker")

DELETES_AT_ONCE: Final = 256


async def delta_table_above(store: Store, url: str) -> str:
    """The folder of a Delta table around a file or folder; "" if the user sees none."""
    folder, name = urls.split(url)
    with suppress(PermissionDenied):
        while name:
            if await store.list(folder + LOG):
                return folder
            folder, name = urls.split(folder)
    return ""


class Output:
    """`confirm` raises unless the task is still wanted. All methods raise what it and Store do."""

    def __init__(self, store: Store, folder: str, scratch: Scratch, confirm: Callable[[], Awaitable[object]]) -> None:
        self._store, self._folder, self._scratch, self._confirm = store, folder, scratch, confirm

    async def files(self) -> dict[str, Entry]:
        return {file.name: file for file in await self._store.list(self._folder)}

    async def stat(self, name: str) -> Entry | None:
        return await self._store.stat(self._folder, name)

    async def read(self, file: Entry) -> bytes:
        if file.size > BYTES_MAX or file.version == SPECIAL:
            raise InvalidArgument(
                f"{self._folder}{file.name} is not a file of at most {BYTES_MAX >> 20} MiB: choose another output"
            )
        return await self._head(self._folder, file, file.size)

    async def begins_with(self, file: Entry, head: bytes) -> bool:
        return await self._head(self._folder, file, min(file.size, len(head))) == head

    async def check_not_nested(self) -> None:
        """Raises InvalidArgument if a folder above is an output or a Delta table, as far as the
        owner may look."""
        if table := await delta_table_above(self._store, self._folder):
            raise InvalidArgument(
                f"{self._folder} is inside the Delta table {table}, whose VACUUM would delete it: choose a folder "
                "beside it"
            )
        folder, name = urls.split(self._folder)
        with suppress(PermissionDenied):
            while name:
                file = await self._store.stat(folder, MANIFEST)
                if file is not None and file.size > len(MAGIC) and await self._head(folder, file, len(MAGIC)) == MAGIC:
                    raise InvalidArgument(f"{self._folder} is inside the output {folder}: choose a folder beside it")
                folder, name = urls.split(folder)

    async def write(self, name: str, content: bytes, replaces: Entry | None) -> Entry:
        async with self._scratch.file(content) as path:
            return Entry(name, len(content), await self._put(name, path, replaces.version if replaces else ABSENT))

    async def write_part(self, name: str, path: str, replaces: str, *, is_final: bool) -> str:
        """Returns its version. An earlier attempt, or a task of an earlier run, may have written
        it since the plan. `is_final`: that one stays, since a Delta log may name it by now."""
        try:
            return await self._put(name, path, replaces)
        except Conflict:
            present = await self.stat(name)
        if present is not None and is_final:
            return present.version
        if present is not None and present.size == await self._scratch.size(path):
            async with self._scratch.file() as other:
                await self._store.fetch(self._folder, [Copy(present, 0, present.size, 0)], other)
                if await self._scratch.are_equal(path, other):
                    return present.version
        return await self._put(name, path, present.version if present else ABSENT)

    async def delete(self, files: Sequence[Entry]) -> None:
        for first in range(0, len(files), DELETES_AT_ONCE):
            await self._confirm()
            await self._store.delete(self._folder, files[first : first + DELETES_AT_ONCE])

    async def withdraw(self, file: Entry) -> None:
        """Delete what this task has written too late."""
        await self._store.delete(self._folder, [file])

    async def _put(self, name: str, path: str, replaces: str) -> str:
        staged = await self._store.stage(self._folder, name, path)
        try:
            await self._confirm()
            return await self._store.publish(self._folder, name, staged, replaces)
        except BaseException:
            try:
                await self._store.discard(self._folder, name, staged)
            except IdunnoError as error:  # the commit, or the next run, deletes it
                log.info("staged file not removed", extra={"code": error.code})
            raise

    async def _head(self, folder: str, file: Entry, size: int) -> bytes:
        async with self._scratch.file() as path:
            await self._store.fetch(folder, [Copy(file, 0, size, 0)], path)
            return await self._scratch.disk.read_all(path, bytes_max=size)
