# Writes the results of a job as one object.
#
# Rule: the results are complete in a temporary file before the upload begins, and the object
#       appears only when the upload completes.
from __future__ import annotations

import tempfile
from contextlib import suppress
from typing import TYPE_CHECKING

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.client.buckets.downloads import open_bucket
from idunno.formats.detection import ZSTD_SUFFIXES, kind_of_name
from idunno.sdfs.core.block_id import block_id

if TYPE_CHECKING:
    from idunno.client.files.transfer import Progress
    from idunno.client.jobs.connectors import Source, Target
    from idunno.client.jobs.results import JobResults
    from idunno.plugins.connectors.registry import Bucket


async def check_target(target: Target, source: Source | None) -> None:
    bucket = await open_bucket(target.url, reads_only=True)
    if not bucket.key or target.url.endswith("/"):
        raise InvalidArgument(
            f"the results are one object: name it, as in {bucket.url(bucket.below('results.parquet'))}"
        )
    if bucket.key.lower().endswith((".gz", *ZSTD_SUFFIXES)) and kind_of_name(bucket.key):
        raise InvalidArgument(
            f"results are not compressed: leave out the last suffix of {bucket.url()}, or use .parquet"
        )
    key = bucket.key_of(source.url) if source is not None and source.connector == target.connector else None
    if key == bucket.key:
        raise InvalidArgument(f"writing to {bucket.url()} would overwrite the input: name another key")
    if key is not None and (not key or bucket.key.startswith(f"{key}/")):
        raise InvalidArgument(f"{bucket.url()} would become part of the input {bucket.url(key)}: name a key outside it")
    # Some servers make a missing bucket when it is written to. Writing needs no right to list.
    with suppress(PermissionDenied):
        async for _ in bucket.keys(bucket.key, 1):
            raise InvalidArgument(f"{bucket.url()} is a prefix with objects in it: name a key that is not")
    await bucket.try_upload()


async def write_results(target: Target, results: JobResults, progress: Progress | None) -> None:
    with tempfile.TemporaryFile() as file:
        await results.write(file, target.format, escape_formulas=target.escape_formulas, is_temporary=True)
        bucket = await open_bucket(target.url, reads_only=False)
        if await _is_input(bucket, results):
            raise InvalidArgument(
                f"writing to {bucket.url()} would overwrite the input of job {results.job}: name another key"
            )
        await bucket.upload(file, progress)


async def _is_input(bucket: Bucket, results: JobResults) -> bool:
    """The cluster does not know a job's URL, so the content is compared."""
    stored = await results.stored_input()
    try:
        one = await bucket.object_at(bucket.key)
        if stored is None or one is None or one.size != stored.size or not one.size:
            return False
        if stored.content is not None:
            return bytes(await bucket.read(one, 0, one.size)) == stored.content
        first = stored.blocks[0]  # with the size, that is enough to refuse
        return block_id(await bucket.read(one, 0, first.size)) == first.block
    except PermissionDenied:  # then this user has not read it as an input
        return False
