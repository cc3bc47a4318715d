# An object, or the objects under a prefix, as the input of a job.
from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import IO, TYPE_CHECKING

from idunno.base.errors import PermissionDenied
from idunno.base.tasks import for_each, in_thread
from idunno.client.buckets.downloads import REQUESTS, Download, check_unchanged, find, open_bucket
from idunno.client.buckets.text_parts import merge_csv, merge_json_lines
from idunno.client.connection.base import log
from idunno.client.files.remote import local_copy
from idunno.formats import commit_markers, table_parts
from idunno.formats.archive_names import wanted
from idunno.formats.detection import kind_of_name

if TYPE_CHECKING:
    from idunno.client.jobs.connectors import Input, Source
    from idunno.plugins.connectors.registry import Bucket, Object


async def open_input(source: Source, *, any_files: bool) -> Input:
    bucket = await open_bucket(source.url, reads_only=True)
    found, download = await find(bucket, source.url), Download(bucket, source.progress)
    if not isinstance(found, dict):
        return await _one(bucket, download, found, any_files)
    files = {name: one for name, one in found.items() if wanted(name) and not name.endswith("_SUCCESS")}
    are_documents = all(name.lower().endswith(".txt") for name in files)
    if files and (any_files or are_documents or await _has_images(bucket, files)):
        with ExitStack() as on_error:
            folder = tempfile.TemporaryDirectory(prefix="idunno-")
            await download.to_folder(files, Path(on_error.enter_context(folder)))
            await check_unchanged(bucket, found)
            on_error.pop_all()
        return folder
    names = await _table_parts(bucket, found)
    if len(names) == 1 and not table_parts.partitions(bucket.url(), names)[0]:
        return await _one(bucket, download, found[names[0]], any_files)
    # Names are checked first, so that a wrong prefix is refused before it is downloaded.
    table_parts.common_kind(bucket.url(), {name: kind for name in names if (kind := kind_of_name(name))})
    with local_copy(bucket.url()) as copies:
        await download.to_folder({name: found[name] for name in names}, copies)
        await check_unchanged(bucket, found)
        return await _merged(bucket.url(), copies, names, source.options.names if source.options else ())


async def _table_parts(bucket: Bucket, found: dict[str, Object]) -> list[str]:
    """The objects that hold the table's rows. Logs a note on the others."""
    sizes, markers = {name: one.size for name, one in found.items()}, dict[str, bytes]()

    async def read(name: str) -> None:
        markers[name] = bytes(await bucket.read(found[name], 0, sizes[name]))

    await for_each(commit_markers.markers_to_read(bucket.url(), sizes), read, REQUESTS)
    names, skipped = table_parts.live_parts(
        bucket.url(), sizes, commit_markers.dead_parts(bucket.url(), sizes, markers)
    )
    if skipped:
        log.warning("note: %s", skipped)
    try:
        for prefix in table_parts.logs_above(bucket.key):
            async for keys in bucket.keys(prefix):
                table_parts.check_no_log(bucket.url(), keys)
    except PermissionDenied:  # a user may have the right to list only the input
        if kind_of_name(names[0]) == "parquet":
            log.warning("note: %s", table_parts.UNCHECKED_LOG)
    return names


async def _one(bucket: Bucket, download: Download, one: Object, any_files: bool) -> tuple[IO[bytes], str]:
    kind = kind_of_name(one.key) or ("image" if any_files else await _kind_inside(bucket, one))
    if kind is None:
        raise table_parts.unknown_format(bucket.url(one.key))
    with ExitStack() as on_error:
        file = on_error.enter_context(tempfile.TemporaryFile())
        await download.to_file(one, file)
        on_error.pop_all()
    return file, kind


async def _kind_inside(bucket: Bucket, one: Object) -> str | None:
    size = min(one.size, table_parts.PACKED_HEAD_BYTES)
    return table_parts.kind_of_head(one.key, bytes(await bucket.read(one, 0, size))) if size else None


async def _has_images(bucket: Bucket, files: dict[str, Object]) -> bool:
    """A table of labels may lie among images, but a chart beside Parquet parts is not the input."""
    kinds = set(map(kind_of_name, files))
    if kinds == {None}:
        return await _kind_inside(bucket, next(iter(files.values()))) == "image"
    return "image" in kinds and "parquet" not in kinds


async def _merged(url: str, folder: Path, names: list[str], columns: Sequence[str]) -> tuple[IO[bytes], str]:
    parts = await in_thread(table_parts.parts_of, url, folder, names)
    with ExitStack() as on_error:
        file = on_error.enter_context(tempfile.TemporaryFile())
        with closing(await asyncio.to_thread(_merger, parts, file, columns)) as steps:
            while await in_thread(next, steps, False):  # in steps, so that it can be cancelled
                pass
        file.seek(0)
        on_error.pop_all()
    return file, parts[0].kind


def _merger(parts: list[table_parts.Part], file: IO[bytes], columns: Sequence[str]) -> Generator[bool]:
    if parts[0].kind == "parquet":
        from idunno.client.buckets.parquet_parts import merge_parquet  # pyarrow is slow to import

        return merge_parquet(parts, file)
    return merge_csv(parts, file, columns) if parts[0].kind == "csv" else merge_json_lines(parts, file)
