"""Transfers to and from S3. A version is an ETag without its quotes.

Some servers ignore the conditions of a request. So a read checks the ETag of its response too, and
each attempt of a write or a deletion compares first.
"""

from __future__ import annotations

import asyncio
import hashlib
import mmap
import os
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final

from obstore.store import S3Store

from idunno.base import descriptors
from idunno.base.errors import Conflict, InvalidArgument, NotFound, Unavailable
from idunno.base.tasks import begin, for_each, in_thread
from idunno.features.locations.core.messages import PAGE_FILES, SAMPLE_FILES
from idunno.features.locations.main.conditional import REFUSALS, Put, refuses_second_create, version_of
from idunno.features.locations.main.copying import BUFFER_BYTES, copy_range, local_file, new_staged_name
from idunno.jobs.store import ABSENT, Copy, Entry, check_read, digest_of, written_meanwhile
from idunno.jobs.urls import S3
from idunno.plugins.connectors.s3.client.buckets import READ_S, REQUEST_S, Bucket
from idunno.plugins.connectors.s3.client.settings import Settings, find_settings

RANGE_BYTES: Final = 8 * 1024 * 1024
DIGEST_RANGE_BYTES: Final = 64 * 1024 * 1024
"""Larger, because the ranges of a digest are read one after another."""
AT_ONCE: Final = 32
"""The requests of one operation."""
READS_MAX: Final = 64
WRITES_MAX: Final = 8
"""Of all operations together. They bound memory and connections."""
SETTINGS_S: Final = 300.0
"""Then credentials are looked up again: those in a file may have been rotated."""
RELEASE_S: Final = 0.02


class ObjectStore:
    """Its methods are those of `Store` and `External`, with the listing in pages."""

    def __init__(self, node_directory: Path) -> None:
        self._node_directory = node_directory
        self._settings: Settings | None = None
        self._expires_s = 0.0
        self._buckets: dict[tuple[str, float], Bucket] = {}
        self._opening = asyncio.Lock()
        self._reads, self._writes = asyncio.Semaphore(READS_MAX), asyncio.Semaphore(WRITES_MAX)
        self._deletes = asyncio.Semaphore(AT_ONCE)
        # What servers have shown. It is forgotten with the settings.
        self._bare_tags: set[str] = set()  # buckets that match an ETag only without its quotes
        self._refusing: set[tuple[str, bool]] = set()  # folders with 501, and if to a create

    async def pages(self, folder: str, *, only_plain: bool = False) -> AsyncGenerator[list[Entry]]:
        bucket, prefix = await self._open(folder)
        try:
            async for page in bucket.pages(prefix, PAGE_FILES, only_plain=only_plain):
                files = [_entry(meta["path"][len(prefix) :], meta) for meta in page if meta["path"].startswith(prefix)]
                yield await self._without_markers(folder, files)
        except NotFound as error:  # the bucket
            raise Unavailable(str(error)) from None

    async def sample(self, root: str) -> list[Entry]:
        self._settings = None  # the admin may just have corrected them
        async with aclosing(self.pages(root, only_plain=True)) as pages:
            async for page in pages:
                return page[:SAMPLE_FILES]
        return []

    async def stat(self, folder: str, name: str) -> Entry | None:
        bucket, key = await self._open(folder + name)
        try:
            async with self._reads:
                result = await bucket.request("read", key, lambda store: store.get_async(key, options={"head": True}))
        except NotFound:
            return None
        # Servers on top of a file system respond for folders too.
        is_folder = not result.meta["size"] and (
            not result.meta["e_tag"] or "directory" in result.attributes.get("Content-Type", "")
        )
        return None if is_folder else _entry(name, result.meta)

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
                await self._read(folder, file, at, end, lambda _, piece: hashed.update(piece))
            found[file] = digest_of(hashed)

        await for_each(files, read, AT_ONCE)
        return [found[file] for file in files]

    async def stage(self, folder: str, name: str, path: str) -> str:
        return path

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        async with self._writes, _content(self._node_directory / staged) as content:
            bucket, key = await self._open(folder + name, body_bytes=max(1, len(content)))
            kind = (folder, replaces == ABSENT)
            refusals, is_quoted = self._refusals(kind, len(content)), bucket.name not in self._bare_tags
            put = Put(bucket, key, content, replaces, partial(self.stat, folder, name), refusals, is_quoted)
            try:
                version = await put.run()
            except Conflict:
                raise written_meanwhile(folder + name) from None
            except NotFound as error:  # the bucket
                raise Unavailable(str(error)) from None
            if put.was_accepted:
                self._learn(kind, put)
            return version

    async def discard(self, folder: str, name: str, staged: str) -> None:
        return

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        await for_each(files, lambda file: self._delete(folder, file), AT_ONCE)

    async def probe_conditions(self, folder: str) -> bool:
        bucket, key = await self._open(folder + new_staged_name(), body_bytes=1)
        try:
            return await refuses_second_create(bucket, key)
        except NotFound as error:  # the bucket
            raise Unavailable(str(error)) from None
        finally:
            with suppress(NotFound):  # it was not created
                await bucket.request("delete", key, lambda store: store.delete_async(key))

    def _refusals(self, kind: tuple[str, bool], size: int) -> int:
        """How often a write offers its condition to a server that responds with 501. A small one,
        such as a commit, always does. A large one is not sent twice to a folder known to refuse."""
        if kind not in self._refusing:
            return REFUSALS
        return 1 if size <= RANGE_BYTES else 0

    def _learn(self, kind: tuple[str, bool], put: Put) -> None:
        if not put.refusals_left:
            self._refusing.add(kind)
            return
        self._refusing.discard(kind)
        if not put.is_quoted:
            self._bare_tags.add(put.bucket.name)

    async def _delete(self, folder: str, file: Entry) -> None:
        bucket, key = await self._open(folder + file.name, body_bytes=1)

        async def attempt(store: S3Store) -> None:
            if (present := await self.stat(folder, file.name)) is not None and present.version == file.version:
                await store.delete_async(key)

        with suppress(NotFound):  # another task was faster
            async with self._deletes:
                await bucket.request("delete", key, attempt)

    async def _fetch(self, folder: str, copy: Copy, target: int) -> None:
        def write(at: int, piece: memoryview) -> None:
            descriptors.write(target, copy.offset + at - copy.start, [piece])

        await self._read(folder, copy.file, copy.start, copy.end, write)

    async def _read(self, folder: str, file: Entry, at: int, end: int, take: Callable[[int, memoryview], None]) -> None:
        """Gives `take` each piece of [at, end) with its position, once and in order."""
        if at == end:
            check_read(folder, file, await self.stat(folder, file.name))
            return
        bucket, key = await self._open(folder + file.name)

        async def get(store: S3Store) -> None:
            nonlocal at  # another attempt goes on where this one broke off
            if at == end:
                return
            options: Any = {"range": (at, end), "if_match": f'"{file.version}"'}
            result = await store.get_async(key, options=options)
            check_read(folder, file, _entry(file.name, result.meta))
            async for piece in result.stream(BUFFER_BYTES):
                take(at, memoryview(piece))
                at += len(piece)
            if at != end:
                raise Unavailable(f"cannot read {folder}{file.name}: the response is incomplete; try again")

        try:
            async with self._reads:
                await bucket.request("read", key, get)
        except Conflict, NotFound, InvalidArgument:  # the last for a range beyond its new end
            check_read(folder, file, await self.stat(folder, file.name))
            raise

    async def _without_markers(self, folder: str, files: list[Entry]) -> list[Entry]:
        """obstore drops the final slash of a folder's marker, so it looks like an empty file."""
        doubtful = [
            file
            for file, following in zip_longest(files, files[1:])
            if not file.size and not (following and following.name.startswith(f"{file.name}/"))
        ]
        real = set()

        async def look(file: Entry) -> None:
            if await self.stat(folder, file.name) is not None:
                real.add(file.name)

        await for_each(doubtful, look, AT_ONCE)
        return [file for file in files if file.size or file.name in real]

    async def _open(self, url: str, *, body_bytes: int = 0) -> tuple[Bucket, str]:
        """The bucket, with timeouts that suit a request of this size, and the key. With
        `body_bytes`, obstore repeats no request by itself."""
        name, _, key = url.removeprefix(S3).partition("/")
        timeout_s = 0 if not body_bytes else REQUEST_S if body_bytes <= RANGE_BYTES else READ_S
        async with self._opening:
            now_s = asyncio.get_running_loop().time()
            if self._settings is None or now_s > self._expires_s:
                self._settings = await asyncio.to_thread(find_settings, os.environ)
                self._expires_s = now_s + SETTINGS_S
                self._buckets.clear()
                self._bare_tags.clear()
                self._refusing.clear()
            if (name, timeout_s) not in self._buckets:
                bucket = Bucket(name, "", self._settings, reads_only=not body_bytes, write_s=timeout_s)
                self._buckets[name, timeout_s] = bucket
            return self._buckets[name, timeout_s], key


def _entry(name: str, meta: Any) -> Entry:
    return Entry(name, meta["size"], version_of(meta))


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
