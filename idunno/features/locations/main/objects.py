"""Transfers between the node's files and an object store, whose connector sends the requests."""

from __future__ import annotations

import asyncio
import hashlib
import mmap
import os
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Final

from idunno.base import descriptors
from idunno.base.tasks import begin, for_each, in_thread
from idunno.features.locations.core.messages import PAGE_FILES, SAMPLE_FILES
from idunno.features.locations.main.copying import copy_range, local_file, new_staged_name
from idunno.jobs.store import Copy, Entry, digest_of
from idunno.plugins.connectors.registry import CONNECTORS

RANGE_BYTES: Final = 8 * 1024 * 1024
DIGEST_RANGE_BYTES: Final = 64 * 1024 * 1024
"""Larger, because the ranges of a digest are read one after another."""
AT_ONCE: Final = 32
"""The requests of one operation."""
WRITES_MAX: Final = 8
"""Of all operations together. It bounds memory and connections."""
RELEASE_S: Final = 0.02


class ObjectStore:
    """Its methods are those of `Store` and `External`, with the listing in pages."""

    def __init__(self, node_directory: Path) -> None:
        self._node_directory = node_directory
        self._versions = CONNECTORS["s3"].versions()
        self._writes = asyncio.Semaphore(WRITES_MAX)

    def pages(self, folder: str) -> AsyncGenerator[list[Entry]]:
        return self._versions.pages(folder, PAGE_FILES, only_plain=False)

    async def sample(self, root: str) -> list[Entry]:
        self._versions.forget_settings()  # the admin may just have corrected them
        async with aclosing(self._versions.pages(root, PAGE_FILES, only_plain=True)) as pages:
            async for page in pages:
                return page[:SAMPLE_FILES]
        return []

    async def stat(self, folder: str, name: str) -> Entry | None:
        return await self._versions.stat(folder, name)

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        ranges = [
            Copy(copy.file, at, min(at + RANGE_BYTES, copy.end), copy.offset + at - copy.start)
            for copy in copies
            for at in range(copy.start, copy.end, RANGE_BYTES) or [copy.start]
        ]
        with local_file(self._node_directory / path, os.O_WRONLY) as target:
            await for_each(ranges, lambda copy: self._fetch(folder, copy, target), AT_ONCE)

    async def digests(self, folder: str, files: Sequence[Entry]) -> list[str]:
        found: dict[Entry, str] = {}

        async def read(file: Entry) -> None:
            hashed = hashlib.sha256()
            for at in range(0, file.size, DIGEST_RANGE_BYTES) or [0]:
                end = min(at + DIGEST_RANGE_BYTES, file.size)
                await self._versions.read(folder, file, at, end, lambda _, piece: hashed.update(piece))
            found[file] = digest_of(hashed)

        await for_each(files, read, AT_ONCE)
        return [found[file] for file in files]

    async def stage(self, folder: str, name: str, path: str) -> str:
        return path

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        async with self._writes, _content(self._node_directory / staged) as content:
            return await self._versions.publish(folder, name, content, replaces)

    async def discard(self, folder: str, name: str, staged: str) -> None:
        return

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        await for_each(files, lambda file: self._versions.delete(folder, file), AT_ONCE)

    async def probe_conditions(self, folder: str) -> bool:
        return await self._versions.probe_conditions(folder, new_staged_name())

    async def _fetch(self, folder: str, copy: Copy, target: int) -> None:
        def write(at: int, piece: memoryview) -> None:
            descriptors.write(target, copy.offset + at - copy.start, [piece])

        await self._versions.read(folder, copy.file, copy.start, copy.end, write)


@asynccontextmanager
async def _content(path: Path) -> AsyncIterator[memoryview]:
    """A conditional PUT needs its whole body at once. So a large file is mapped, and its pages are
    released all the time. It is copied first, since truncating a mapped file kills the process."""
    with local_file(path, os.O_RDONLY) as source:
        size = os.fstat(source).st_size
        if size <= RANGE_BYTES:
            yield memoryview(await in_thread(descriptors.read, source, 0, size))
            return
        with tempfile.TemporaryFile(dir=path.parent) as private:
            await in_thread(copy_range, source, 0, size, private.fileno(), 0)
            mapped = mmap.mmap(private.fileno(), size, access=mmap.ACCESS_READ)  # closed with its last view

    async def release() -> None:
        while True:
            await asyncio.sleep(RELEASE_S)
            mapped.madvise(mmap.MADV_DONTNEED)

    releasing = begin(release(), "release pages")
    try:
        yield memoryview(mapped)
    finally:
        releasing.cancel()
