# S3, and the object stores that speak its API, for jobs and models (`idunno docs object-stores`).
#
# Rule 1: an upload that fails or is cancelled is aborted, because its parts would cost money.
#         obstore does that when its source raises, but not when its task is cancelled.
# Rule 2: a part that is under way can outlast the abort, and obstore can be made to wait only for a
#         single one. So parts are sent one by one.
from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import IO, Any, Final

from obstore.store import S3Store

from idunno.plugins.connectors.interface import Conflict, NotFound, PermissionDenied, Progress, TooLarge, Unavailable
from idunno.plugins.connectors.interface.stores import Object, outcome_of
from idunno.plugins.connectors.s3.buckets import Bucket, split_url
from idunno.plugins.connectors.s3.settings import find_settings

OBJECTS_MAX: Final = 500_000
"""Under one prefix. Their names are in memory."""
PART_BYTES: Final = 8 * 1024 * 1024
PARTS_MAX: Final = 10_000
"""S3's limit."""
ABORT_S: Final = 10.0
"""For the part under way and the abort, after the user has pressed Ctrl-C."""


class _Abort(Exception):
    pass


def open_bucket(url: str, *, reads_only: bool = False) -> StoreBucket:
    """Sends nothing to the bucket, but blocks while it looks for credentials. `reads_only`: no
    request has a large body, so SILENCE_S applies. Raises as `find_settings` does."""
    name, key = split_url(url)
    return StoreBucket(name, key, find_settings(os.environ), reads_only=reads_only)


class StoreBucket(Bucket):
    def key_of(self, url: str) -> str | None:
        name, key = split_url(url)
        return key if name == self.name else None

    async def object_at(self, key: str) -> Object | None:
        """None also for the empty object with which some tools mark a folder."""
        try:
            found = _object(await self.request("read", key, lambda store: store.head_async(key))) if key else None
        except NotFound:
            return None
        return None if found is None or _is_marker(found) else found

    async def objects_below(self, prefix: str) -> dict[str, Object]:
        found: dict[str, Object] = {}
        start = len(prefix) + 1 if prefix else 0
        async for page in self.pages(prefix):
            found |= {meta["path"][start:]: _object(meta) for meta in page}
            if len(found) > OBJECTS_MAX:
                raise TooLarge(f"{self.url(prefix)} has more than {OBJECTS_MAX:,} objects: give a longer prefix")
        # obstore drops the slash at the end of a folder's marker.
        folders = {"", *(name[:at] for name in found for at, letter in enumerate(name) if letter == "/")}
        return {
            name: one for name, one in sorted(found.items()) if one.size or not (name in folders or _is_marker(one))
        }

    async def keys(self, prefix: str, page_size: int = 1000) -> AsyncIterator[list[str]]:
        async for page in self.pages(prefix, page_size):
            yield [meta["path"] for meta in page]

    async def children(self, prefix: str) -> tuple[set[str], set[str]]:
        listing = await self.request("list", prefix, lambda store: store.list_with_delimiter_async(prefix or None))
        files = {meta["path"].removeprefix(prefix) for meta in listing["objects"]}
        return files, {folder.removeprefix(prefix).rstrip("/") for folder in listing["common_prefixes"]}

    async def read(self, one: Object, start: int, end: int) -> memoryview:
        options: Any = {"range": (start, end)} | ({"if_match": f'"{one.tag}"'} if one.tag else {})
        url = self.url(one.key)

        async def get(store: S3Store) -> memoryview:
            response = await store.get_async(one.key, options=options)
            if _object(response.meta) != one:  # not every server obeys If-Match
                raise Conflict(f"cannot read {url}: it was replaced meanwhile; try again when nothing writes to it")
            return memoryview(await response.bytes_async())

        content = await self.request("read", one.key, get)
        if len(content) != end - start:
            raise Unavailable(f"cannot read {url}: the server has sent only a part; check it, and try again")
        return content

    async def try_upload(self) -> None:
        """Begin an upload and abort it. That needs the right to write, and changes no object."""
        began = False

        def nothing() -> Iterator[bytes]:
            nonlocal began
            began = True
            yield b""
            raise _Abort

        try:
            with suppress(_Abort):
                await self.request("write", self.key, lambda store: store.put_async(self.key, nothing()))
        except PermissionDenied:
            if not began:  # else only the right to abort is missing
                raise

    async def upload(self, file: IO[bytes], progress: Progress | None) -> None:
        size, loop, is_cancelled = file.seek(0, 2), asyncio.get_running_loop(), False
        part_bytes = max(PART_BYTES, -(-size // PARTS_MAX))

        def parts() -> Iterator[bytes]:  # obstore runs it in a thread of its own
            while not is_cancelled:
                if progress is not None:
                    loop.call_soon_threadsafe(progress, file.tell(), size)
                if not (part := file.read(part_bytes)):
                    return
                yield part
                yield b""  # obstore takes this when the part has arrived
            raise _Abort

        async def put(store: S3Store) -> None:
            nonlocal is_cancelled
            file.seek(0)
            content = parts() if size > part_bytes else await asyncio.to_thread(file.read)
            putting = asyncio.ensure_future(
                store.put_async(self.key, content, chunk_size=part_bytes, max_concurrency=1)
            )
            try:
                await outcome_of(putting)
            except asyncio.CancelledError:
                is_cancelled = True
                with suppress(TimeoutError):  # the cancellation is what the caller must see
                    await asyncio.wait_for(asyncio.gather(putting, return_exceptions=True), ABORT_S)
                raise

        await self.request("write", self.key, put)


def _object(meta: Any) -> Object:
    return Object(meta["path"], meta["size"], (meta["e_tag"] or "").strip('"'))


def _is_marker(one: Object) -> bool:
    name = one.key.rpartition("/")[2]
    if name.startswith("_started_"):  # an empty file, by which Databricks marks a write
        return False
    return not one.size and ("." not in name or "=" in name or name.endswith("_$folder$"))
