"""Transfers to and from S3. A version is an ETag without its quotes.

Some servers ignore the conditions of a request. So a read checks the ETag of its response too, and
a write compares first.
"""

from __future__ import annotations

import asyncio
import hashlib
import mmap
import os
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final

from obstore import exceptions
from obstore.store import S3Store

from idunno.base import descriptors
from idunno.base.errors import Conflict, InvalidArgument, NotFound, Unavailable
from idunno.base.tasks import begin, for_each, in_thread
from idunno.connectors.s3.client.buckets import READ_S, REQUEST_S, Bucket
from idunno.connectors.s3.client.failures import Failure
from idunno.connectors.s3.client.settings import Settings, find_settings
from idunno.features.locations.core.messages import PAGE_FILES, SAMPLE_FILES
from idunno.features.locations.main.copying import BUFFER_BYTES, copy_range, local_file
from idunno.jobs.store import ABSENT, Copy, Entry, check_read, check_replaces, digest_of, written_meanwhile
from idunno.jobs.urls import S3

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
        self._has_conditions = self._quotes_tags = True

    async def pages(self, folder: str, *, only_plain: bool = False) -> AsyncGenerator[list[Entry], None]:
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
            check_replaces(folder + name, replaces, await self.stat(folder, name))

            async def put(store: S3Store, is_quoted: bool) -> str:
                condition: Any = (
                    "create" if replaces == ABSENT else {"e_tag": f'"{replaces}"' if is_quoted else replaces}
                )
                mode = condition if self._has_conditions else None
                try:
                    # obstore copies a buffer, but not the items of an iterator.
                    return _version(await store.put_async(key, iter([content]), mode=mode, use_multipart=False))
                except (exceptions.PreconditionError, exceptions.AlreadyExistsError) as error:
                    present = await self.stat(folder, name)
                    if is_quoted and Failure(error).status == "412" and present and present.version == replaces:
                        written = await put(store, False)  # Ceph matches an ETag only without its quotes
                        self._quotes_tags = False
                        return written
                    # If a response is lost, the next attempt meets its own write. An empty file,
                    # such as _SUCCESS, does not show whose it is.
                    if content and (version := await _version_if_equal(store, key, content)):
                        return version
                    raise
                except exceptions.BaseError as error:
                    if mode is None or not Failure(error).is_not_implemented:
                        raise
                self._has_conditions = False
                return await put(store, is_quoted)

            try:
                return await bucket.request("write", key, lambda store: put(store, self._quotes_tags))
            except Conflict:
                raise written_meanwhile(folder + name) from None
            except NotFound as error:  # the bucket
                raise Unavailable(str(error)) from None

    async def discard(self, folder: str, name: str, staged: str) -> None:
        return

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        await for_each(files, lambda file: self._delete(folder, file), AT_ONCE)

    async def _delete(self, folder: str, file: Entry) -> None:
        bucket, key = await self._open(folder + file.name)
        if (present := await self.stat(folder, file.name)) is not None and present.version == file.version:
            with suppress(NotFound):  # another task was faster
                async with self._reads:
                    await bucket.request("delete", key, lambda store: store.delete_async(key))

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
        except (Conflict, NotFound, InvalidArgument):  # the last for a range beyond its new end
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
        """The bucket, with timeouts that suit a request of this size, and the key."""
        name, _, key = url.removeprefix(S3).partition("/")
        timeout_s = 0 if not body_bytes else REQUEST_S if body_bytes <= RANGE_BYTES else READ_S
        async with self._opening:
            now_s = asyncio.get_running_loop().time()
            if self._settings is None or now_s > self._expires_s:
                self._settings = await asyncio.to_thread(find_settings, os.environ)
                self._expires_s = now_s + SETTINGS_S
                self._buckets.clear()
            if (name, timeout_s) not in self._buckets:
                bucket = Bucket(name, "", self._settings, reads_only=not body_bytes, write_s=timeout_s)
                self._buckets[name, timeout_s] = bucket
            return self._buckets[name, timeout_s], key


def _entry(name: str, meta: Any) -> Entry:
    return Entry(name, meta["size"], _version(meta))


def _version(meta: Any) -> str:
    return str(meta["e_tag"]).strip('"')


async def _version_if_equal(store: S3Store, key: str, content: memoryview) -> str | None:
    """Compares bytes, because the ETag of an encrypted object is not their digest."""
    try:
        result = await store.get_async(key)
    except FileNotFoundError:
        return None
    if result.meta["size"] != len(content):
        return None
    version, offset = _version(result.meta), 0
    async for piece in result.stream(BUFFER_BYTES):
        if bytes(piece) != bytes(content[offset : offset + len(piece)]):
            return None
        offset += len(piece)
    return version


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
