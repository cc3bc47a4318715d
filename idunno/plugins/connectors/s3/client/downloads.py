# Lists objects, and copies them to local files.
#
# Rule 1: every piece of an object must have the ETag with which it was listed, so a copy is never a
#         mix of two versions.
# Rule 2: an object is read in ranges, so a broken connection costs one range. Memory is bounded.
# Rule 3: a key is a path only after `check_file_name`, and no file is written twice.
from __future__ import annotations

import asyncio
import errno
import shutil
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

from obstore.store import S3Store

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound, PermissionDenied, TooLarge, Unavailable
from idunno.base.ids import check_file_name
from idunno.base.tasks import for_each, in_thread
from idunno.client.files.transfer import Progress
from idunno.plugins.connectors.s3.client.buckets import Bucket

RANGE_BYTES: Final = 8 * 1024 * 1024
REQUESTS: Final = 8
"""At once. One connection to Amazon gives less than 100 MB/s, and a small object takes 30 ms."""
OBJECTS_MAX: Final = 500_000
"""Under one prefix. Their names are in memory."""
_NAME_ERRORS: Final = (errno.EEXIST, errno.EISDIR, errno.ENOTDIR, errno.ENAMETOOLONG, errno.EILSEQ)


class Object(NamedTuple):
    key: str
    size: int
    tag: str

    @classmethod
    def of(cls, meta: Any) -> Object:
        return cls(meta["path"], meta["size"], (meta["e_tag"] or "").strip('"'))


async def object_at(bucket: Bucket, key: str) -> Object | None:
    """None also for the empty object with which some tools mark a folder."""
    try:
        found = Object.of(await bucket.request("read", key, lambda store: store.head_async(key))) if key else None
    except NotFound:
        return None
    return None if found is None or _is_marker(found) else found


async def objects_below(bucket: Bucket, prefix: str) -> dict[str, Object]:
    """By their names below `prefix`, in the order of those."""
    found: dict[str, Object] = {}
    start = len(prefix) + 1 if prefix else 0
    async for page in bucket.pages(prefix):
        found |= {meta["path"][start:]: Object.of(meta) for meta in page}
        if len(found) > OBJECTS_MAX:
            raise TooLarge(f"{bucket.url(prefix)} has more than {OBJECTS_MAX:,} objects: give a longer prefix")
    # obstore drops the slash at the end of a folder's marker.
    folders = {"", *(name[:at] for name in found for at, letter in enumerate(name) if letter == "/")}
    return {name: one for name, one in sorted(found.items()) if one.size or not (name in folders or _is_marker(one))}


def _is_marker(one: Object) -> bool:
    name = one.key.rpartition("/")[2]
    if name.startswith("_started_"):  # an empty file, by which Databricks marks a write
        return False
    return not one.size and ("." not in name or "=" in name or name.endswith("_$folder$"))


async def object_or_below(bucket: Bucket, key: str) -> Object | dict[str, Object]:
    """The object at `key`, or else those below it, which may be none."""
    try:
        one = await object_at(bucket, key)
    except PermissionDenied:
        # S3 reports a missing key only to those who may list it. A policy for `key/*` does not
        # allow that.
        with suppress(PermissionDenied):
            if below := await objects_below(bucket, key):
                return below
        raise
    return one or await objects_below(bucket, key)


async def find(bucket: Bucket, url: str) -> Object | dict[str, Object]:
    """The object that `url` names, or else those below it. Raises NotFound."""
    search = objects_below if url.endswith("/") else object_or_below
    if found := await search(bucket, bucket.key):
        return found
    hint = "a prefix takes no wildcards" if "*" in bucket.key else "a prefix is a whole folder's name"
    raise NotFound(f"there is no object at or below {bucket.url()}: check the key; {hint}")


async def check_unchanged(bucket: Bucket, listed: dict[str, Object]) -> None:
    """A job that rewrites a prefix may have been half done when it was listed. Raises Conflict."""
    if await objects_below(bucket, bucket.key) != listed:
        raise Conflict(
            f"the objects in {bucket.url()} changed while they were read: try again when nothing writes there"
        )


class Download:
    """Copies objects, and reports their bytes as one total."""

    def __init__(self, bucket: Bucket, progress: Progress | None = None) -> None:
        self._bucket, self._progress = bucket, progress
        self._done = self._total = 0
        self._requests = asyncio.Semaphore(REQUESTS)

    async def to_file(self, one: Object, file: IO[bytes]) -> None:
        """`file` is at its beginning afterwards."""
        self._expect([one], Path(tempfile.gettempdir()))
        await self._copy(one, file)
        file.seek(0)

    async def to_folder(self, objects: dict[str, Object], folder: Path) -> None:
        async def copy(name: str) -> None:
            with self._create(folder, name, objects[name]) as file:
                await self._copy(objects[name], file)

        self._expect(list(objects.values()), folder)
        await for_each(objects, copy, REQUESTS)

    def _expect(self, objects: Sequence[Object], folder: Path) -> None:
        size, free = sum(one.size for one in objects), shutil.disk_usage(folder).free
        if size > free:
            raise Exhausted(
                f"{self._bucket.url()} has {size / 1e9:,.1f} GB, but the temporary folder has room for "
                f"{free / 1e9:,.1f} GB: set TMPDIR to a larger one"
            )
        self._total += size

    def _create(self, folder: Path, name: str, one: Object) -> IO[bytes]:
        path = folder / check_file_name(name)
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            return path.open("xb")
        except OSError as error:
            if error.errno not in _NAME_ERRORS:
                raise
            raise InvalidArgument(
                f"{self._bucket.url(one.key)} cannot be a file on this machine ({error.strerror}): rename it"
            ) from None

    async def _copy(self, one: Object, file: IO[bytes]) -> None:
        writing = asyncio.Lock()

        async def copy(start: int) -> None:
            async with self._requests:
                content = await self.read(one, start, min(one.size, start + RANGE_BYTES))
                async with writing:
                    file.seek(start)
                    await in_thread(file.write, content)
            self._done += len(content)
            if self._progress is not None:
                self._progress(self._done, self._total)

        await for_each(range(0, one.size, RANGE_BYTES), copy, REQUESTS)

    async def read(self, one: Object, start: int, end: int) -> memoryview:
        """Raises Conflict if the object is no longer the one that was listed."""
        options: Any = {"range": (start, end)} | ({"if_match": f'"{one.tag}"'} if one.tag else {})
        url = self._bucket.url(one.key)

        async def get(store: S3Store) -> memoryview:
            response = await store.get_async(one.key, options=options)
            if Object.of(response.meta) != one:  # not every server obeys If-Match
                raise Conflict(f"cannot read {url}: it was replaced meanwhile; try again when nothing writes to it")
            return memoryview(await response.bytes_async())

        content = await self._bucket.request("read", one.key, get)
        if len(content) != end - start:
            raise Unavailable(f"cannot read {url}: the server has sent only a part; check it, and try again")
        return content
