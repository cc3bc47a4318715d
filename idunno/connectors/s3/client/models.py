# Copies a model from a bucket, so that it can be deployed as a local one.
from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.base.ids import check_file_name
from idunno.client.files.transfer import Progress
from idunno.connectors.s3.client.buckets import Bucket, open_bucket
from idunno.connectors.s3.client.downloads import Download, Object, check_unchanged, find, object_or_below
from idunno.formats.archive_names import wanted
from idunno.models import configs, model_toml
from idunno.models.kinds.files import REQUIREMENTS
from idunno.models.kinds.folders import LISTED_MAX
from idunno.runtimes.mlflow import find as mlflow
from idunno.runtimes.mlserver import find as mlserver
from idunno.runtimes.onnx import find as onnx
from idunno.runtimes.python import find as python
from idunno.runtimes.tensorflow import find as tensorflow

OF_A_FOLDER: Final = (mlflow.DESCRIPTION, mlserver.SETTINGS, tensorflow.GRAPH)
"""Files that stand for the folder that they are in."""


async def fetch_model(url: str, folder: Path, progress: Progress | None) -> Path:
    """Copy the model to `folder`, each object to the path of its key. Returns what to deploy."""
    bucket = await asyncio.to_thread(open_bucket, url, reads_only=True)
    if PurePosixPath(bucket.key).name in OF_A_FOLDER:
        return await fetch_model(bucket.url(bucket.key.rpartition("/")[0]).rstrip("/") + "/", folder, progress)
    found, download = await find(bucket, url), Download(bucket, progress)
    if isinstance(found, Object):
        await download.to_folder({found.key: found}, folder)
        await _fetch_side_files(bucket, download, folder)
    else:
        await download.to_folder(_by_key(bucket, found), folder)
        await check_unchanged(bucket, found)
    return folder / bucket.key


def _by_key(bucket: Bucket, objects: dict[str, Object]) -> dict[str, Object]:
    if len(objects) > LISTED_MAX:
        raise TooLarge(f"{bucket.url()} has more than {LISTED_MAX:,} objects: give the prefix of one model")
    return {one.key: one for name, one in objects.items() if wanted(name)}


async def _fetch_side_files(bucket: Bucket, download: Download, folder: Path) -> None:
    """What a deploy of the local file would take along or mention, and nothing else."""
    model, start = folder / bucket.key, bucket.key.removesuffix(PurePosixPath(bucket.key).name)
    listing = await bucket.request("list", start, lambda store: store.list_with_delimiter_async(start or None))
    files = {meta["path"].removeprefix(start) for meta in listing["objects"]}
    beside = files | {prefix.removeprefix(start).rstrip("/") for prefix in listing["common_prefixes"]}
    names = [model.name, f"{model.stem}.toml", f"{model.stem}.{REQUIREMENTS}", REQUIREMENTS, configs.PREPROCESSOR]
    if model.suffix == ".py":
        names += sorted(name for name in files if name.startswith(f"{model.stem}."))
    seen, fetched = set[str](), {bucket.key}
    for name in names:  # grows during the loop
        if name in seen or name.partition("/")[0] not in beside:
            continue
        seen.add(name)
        key = start + check_file_name(name)
        found = await object_or_below(bucket, key)
        objects = {key: found} if isinstance(found, Object) else _by_key(bucket, found)
        await download.to_folder({key: one for key, one in objects.items() if key not in fetched}, folder)
        fetched |= objects.keys()
        if isinstance(found, Object):
            names += await asyncio.to_thread(_named_by, folder / key, model)


def _named_by(path: Path, model: Path) -> Iterable[str]:
    with suppress(InvalidArgument):  # the deploy reports it, with the file's name
        if path == model.with_suffix(".toml"):
            settings = model_toml.read(path.read_bytes())
            return [name for name in (settings.labels_file, settings.example) if name]
        if path == model and path.suffix.lower() == ".onnx":
            return onnx.external_data(path)
        if path.suffix == model.suffix == ".py":
            return sorted(name for name in python.path_candidates(python.parsed(path)) if not name.startswith("."))
    return []
