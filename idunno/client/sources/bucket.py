# Copies a model from a bucket, so that it can be deployed as a local one.
from __future__ import annotations

from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from idunno.base.errors import TooLarge
from idunno.base.ids import check_file_name
from idunno.client.buckets.downloads import Download, check_unchanged, find, object_or_below, open_bucket
from idunno.client.files.transfer import Progress
from idunno.client.sources.side_files import OF_A_FOLDER, side_names
from idunno.formats.archive_names import wanted
from idunno.models.kinds.folders import LISTED_MAX
from idunno.models.kinds.ignore_file import IGNORE

if TYPE_CHECKING:
    from idunno.plugins.connectors.registry import Bucket, Object


async def fetch_model(url: str, folder: Path, progress: Progress | None) -> Path:
    """Copy the model to `folder`, each object to the path of its key. Returns what to deploy."""
    bucket = await open_bucket(url, reads_only=True)
    if PurePosixPath(bucket.key).name in OF_A_FOLDER:
        return await fetch_model(bucket.url(bucket.key.rpartition("/")[0]).rstrip("/") + "/", folder, progress)
    found, download = await find(bucket, url), Download(bucket, progress)
    if not isinstance(found, dict):
        await download.to_folder({found.key: found}, folder)
        await _fetch_side_files(bucket, download, folder)
    else:
        await download.to_folder(_by_key(bucket, found), folder)
        await check_unchanged(bucket, found)
    return folder / bucket.key


def _by_key(bucket: Bucket, objects: dict[str, Object]) -> dict[str, Object]:
    if len(objects) > LISTED_MAX:
        raise TooLarge(f"{bucket.url()} has more than {LISTED_MAX:,} objects: give the prefix of one model")
    return {one.key: one for name, one in objects.items() if wanted(name) or name == IGNORE}


async def _fetch_side_files(bucket: Bucket, download: Download, folder: Path) -> None:
    model, start = folder / bucket.key, bucket.key.removesuffix(PurePosixPath(bucket.key).name)
    files, folders = await bucket.children(start)
    beside, fetched = files | folders, {bucket.key}
    async for name in side_names(model, files):
        if name.partition("/")[0] not in beside:
            continue
        key = start + check_file_name(name)
        found = await object_or_below(bucket, key)
        objects = _by_key(bucket, found) if isinstance(found, dict) else {key: found}
        await download.to_folder({key: one for key, one in objects.items() if key not in fetched}, folder)
        fetched |= objects.keys()
