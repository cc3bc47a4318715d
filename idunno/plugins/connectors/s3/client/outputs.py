# Writes the results of a job as one object.
#
# Rule 1: the results are complete in a temporary file before the upload begins, and the object
#         appears only when the upload completes.
# Rule 2: an upload that fails or is cancelled is aborted, because its parts would cost money.
#         obstore does that when its source raises, but not when its task is cancelled.
# Rule 3: a part that is under way can outlast the abort, and obstore can be made to wait only for a
#         single one. So parts are sent one by one.
from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import IO, Final

from obstore.store import S3Store

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.base.tasks import outcome_of
from idunno.client.jobs.connectors import Progress, Source, Target
from idunno.client.jobs.results import JobResults
from idunno.formats.detection import ZSTD_SUFFIXES, kind_of_name
from idunno.plugins.connectors.registry import connector_of
from idunno.plugins.connectors.s3.client.buckets import Bucket, open_bucket, split_url
from idunno.plugins.connectors.s3.client.downloads import Download, object_at
from idunno.sdfs.core.block_id import block_id

PART_BYTES: Final = 8 * 1024 * 1024
PARTS_MAX: Final = 10_000
"""S3's limit."""
ABORT_S: Final = 10.0
"""For the part under way and the abort, after the user has pressed Ctrl-C."""


class _Abort(Exception):
    pass


async def check_target(target: Target, *, source: Source | None, keep: Sequence[str] | None) -> None:
    bucket = await asyncio.to_thread(open_bucket, target.url, reads_only=True)
    if not bucket.key or target.url.endswith("/"):
        raise InvalidArgument(
            f"the results are one object: name it, as in {bucket.url(bucket.below('results.parquet'))}"
        )
    if bucket.key.lower().endswith((".gz", *ZSTD_SUFFIXES)) and kind_of_name(bucket.key):
        raise InvalidArgument(
            f"results are not compressed: leave out the last suffix of {bucket.url()}, or use .parquet"
        )
    if source is not None and connector_of(source.url) == connector_of(target.url):
        name, key = split_url(source.url)
        if name == bucket.name and key == bucket.key:
            raise InvalidArgument(f"writing to {bucket.url()} would overwrite the input: name another key")
        if name == bucket.name and (not key or bucket.key.startswith(f"{key}/")):
            raise InvalidArgument(
                f"{bucket.url()} would become part of the input {bucket.url(key)}: name a key outside it"
            )
    # Some servers make a missing bucket when it is written to. Writing needs no right to list.
    with suppress(PermissionDenied):
        async for _ in bucket.pages(bucket.key, 1):
            raise InvalidArgument(f"{bucket.url()} is a prefix with objects in it: name a key that is not")
    await _try_upload(bucket)


async def _try_upload(bucket: Bucket) -> None:
    """Begin an upload and abort it. That needs the right to write, and changes no object."""
    began = False

    def nothing() -> Iterator[bytes]:
        nonlocal began
        began = True
        yield b""
        raise _Abort

    try:
        with suppress(_Abort):
            await bucket.request("write", bucket.key, lambda store: store.put_async(bucket.key, nothing()))
    except PermissionDenied:
        if not began:  # else only the right to abort is missing
            raise


async def write_results(target: Target, results: JobResults, progress: Progress | None) -> None:
    with tempfile.TemporaryFile() as file:
        await results.write(file, target.format, escape_formulas=target.escape_formulas, is_temporary=True)
        bucket = await asyncio.to_thread(open_bucket, target.url)
        if await _is_input(bucket, results):
            raise InvalidArgument(
                f"writing to {bucket.url()} would overwrite the input of job {results.job}: name another key"
            )
        await upload(bucket, file, progress)


async def _is_input(bucket: Bucket, results: JobResults) -> bool:
    """The cluster does not know a job's URL, so the content is compared."""
    stored = await results.stored_input()
    try:
        one = await object_at(bucket, bucket.key)
        if stored is None or one is None or one.size != stored.size or not one.size:
            return False
        if stored.content is not None:
            return bytes(await Download(bucket).read(one, 0, one.size)) == stored.content
        first = stored.blocks[0]  # with the size, that is enough to refuse
        return block_id(await Download(bucket).read(one, 0, first.size)) == first.block
    except PermissionDenied:  # then this user has not read it as an input
        return False


async def upload(bucket: Bucket, file: IO[bytes], progress: Progress | None) -> None:
    """Store all of `file` under the bucket's key."""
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
        putting = asyncio.ensure_future(store.put_async(bucket.key, content, chunk_size=part_bytes, max_concurrency=1))
        try:
            await outcome_of(putting)
        except asyncio.CancelledError:
            is_cancelled = True
            with suppress(TimeoutError):  # the cancellation is what the caller must see
                await asyncio.wait_for(asyncio.gather(putting, return_exceptions=True), ABORT_S)
            raise

    await bucket.request("write", bucket.key, put)
