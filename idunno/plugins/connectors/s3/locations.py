"""The requests of dataset jobs, in a node's transfer helper.

A version is an ETag without its quotes. Some servers ignore the conditions of a request. So a read
checks the ETag of its response too, and each attempt of a write or a deletion compares first.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from functools import partial
from itertools import zip_longest
from typing import Any, Final

from obstore.store import S3Store

from idunno.plugins.connectors.interface import Conflict, InvalidArgument, NotFound, Unavailable
from idunno.plugins.connectors.interface.stores import ABSENT, Entry, check_read, for_each, written_meanwhile
from idunno.plugins.connectors.s3.buckets import READ_S, REQUEST_S, Bucket
from idunno.plugins.connectors.s3.conditional import BUFFER_BYTES, REFUSALS, Put, refuses_second_create, version_of
from idunno.plugins.connectors.s3.settings import Settings, find_settings

SMALL_BYTES: Final = 8 * 1024 * 1024
"""A write up to this size has the usual deadline, and may be sent twice."""
LOOKS_AT_ONCE: Final = 32
READS_MAX: Final = 64
DELETES_MAX: Final = 32
"""Of all operations together. They bound memory and connections."""
SETTINGS_S: Final = 300.0
"""Then credentials are looked up again: those in a file may have been rotated."""


class Versions:
    """Files that others may change at any time. `folder` is a URL that ends in a slash. Each method
    keeps the promises of its counterpart in `Store` of jobs/store.py."""

    def __init__(self) -> None:
        self._settings: Settings | None = None
        self._expires_s = 0.0
        self._buckets: dict[tuple[str, float], Bucket] = {}
        self._opening = asyncio.Lock()
        self._reads, self._deletes = asyncio.Semaphore(READS_MAX), asyncio.Semaphore(DELETES_MAX)
        # What servers have shown. It is forgotten with the settings.
        self._bare_tags: set[str] = set()  # buckets that match an ETag only without its quotes
        self._refusing: set[tuple[str, bool]] = set()  # folders with 501, and if to a create

    def forget_settings(self) -> None:
        self._settings = None

    async def pages(self, folder: str, size: int, *, only_plain: bool) -> AsyncGenerator[list[Entry]]:
        bucket, prefix = await self._open(folder)
        try:
            async for page in bucket.pages(prefix, size, only_plain=only_plain):
                files = [_entry(meta["path"][len(prefix) :], meta) for meta in page if meta["path"].startswith(prefix)]
                yield await self._without_markers(folder, files)
        except NotFound as error:  # the bucket
            raise Unavailable(str(error)) from None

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

    async def publish(self, folder: str, name: str, content: memoryview, replaces: str) -> str:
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

    async def probe_conditions(self, folder: str, name: str) -> bool:
        bucket, key = await self._open(folder + name, body_bytes=1)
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
        return 1 if size <= SMALL_BYTES else 0

    def _learn(self, kind: tuple[str, bool], put: Put) -> None:
        if not put.refusals_left:
            self._refusing.add(kind)
            return
        self._refusing.discard(kind)
        if not put.is_quoted:
            self._bare_tags.add(put.bucket.name)

    async def delete(self, folder: str, file: Entry) -> None:
        bucket, key = await self._open(folder + file.name, body_bytes=1)

        async def attempt(store: S3Store) -> None:
            if (present := await self.stat(folder, file.name)) is not None and present.version == file.version:
                await store.delete_async(key)

        with suppress(NotFound):  # another task was faster
            async with self._deletes:
                await bucket.request("delete", key, attempt)

    async def read(self, folder: str, file: Entry, at: int, end: int, take: Callable[[int, memoryview], None]) -> None:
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

        await for_each(doubtful, look, LOOKS_AT_ONCE)
        return [file for file in files if file.size or file.name in real]

    async def _open(self, url: str, *, body_bytes: int = 0) -> tuple[Bucket, str]:
        """The bucket, with timeouts that suit a request of this size, and the key. With
        `body_bytes`, obstore repeats no request by itself."""
        name, _, key = url.partition("://")[2].partition("/")
        timeout_s = 0 if not body_bytes else REQUEST_S if body_bytes <= SMALL_BYTES else READ_S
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
