# Finds what a bucket's URL names, and copies it to local files.
#
# Rule 1: every piece of an object must have the tag with which it was listed, so a copy is never a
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
from typing import IO, TYPE_CHECKING, Final

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import check_file_name
from idunno.base.tasks import for_each, in_thread
from idunno.client.files.transfer import Progress
from idunno.plugins.connectors.registry import connector_for

if TYPE_CHECKING:
    from idunno.plugins.connectors.registry import Bucket, Object

RANGE_BYTES: Final = 8 * 1024 * 1024
REQUESTS: Final = 8
"""At once. One connection to Amazon gives less than 100 MB/s, and a small object takes 30 ms."""
_NAME_ERRORS: Final = (errno.EEXIST, errno.EISDIR, errno.ENOTDIR, errno.ENAMETOOLONG, errno.EILSEQ)


async def open_bucket(url: str, *, reads_only: bool) -> Bucket:
    return await asyncio.to_thread(connector_for(url).bucket, url, reads_only=reads_only)


async def object_or_below(bucket: Bucket, key: str) -> Object | dict[str, Object]:
    """The object at `key`, or else those below it, which may be none."""
    try:
        one = await bucket.object_at(key)
    except PermissionDenied:
        # S3 reports a missing key only to those who may list it. A policy for `key/*` does not
        # allow that.
        with suppress(PermissionDenied):
            if below := await bucket.objects_below(key):
                return below
        raise
    return one or await bucket.objects_below(key)


async def find(bucket: Bucket, url: str) -> Object | dict[str, Object]:
    """The object that `url` names, or else those below it. Raises NotFound."""
    if found := await (bucket.objects_below(bucket.key) if url.endswith("/") else object_or_below(bucket, bucket.key)):
        return found
    hint = "a prefix takes no wildcards" if "*" in bucket.key else "a prefix is a whole folder's name"
    raise NotFound(f"there is no object at or below {bucket.url()}: check the key; {hint}")


async def check_unchanged(bucket: Bucket, listed: dict[str, Object]) -> None:
    """A job that rewrites a prefix may have been half done when it was listed. Raises Conflict."""
    if await bucket.objects_below(bucket.key) != listed:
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
                content = await self._bucket.read(one, start, min(one.size, start + RANGE_BYTES))
                async with writing:
                    file.seek(start)
                    await in_thread(file.write, content)
            self._done += len(content)
            if self._progress is not None:
                self._progress(self._done, self._total)

        await for_each(range(0, one.size, RANGE_BYTES), copy, REQUESTS)
