"""Decides whether a deploy can keep the base of the serving version, and reads what that needs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import msgspec

from idunno.base.errors import IdunnoError, NotFound
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Base
from idunno.client.containers.assembling import StoredBase
from idunno.client.containers.base_record import BaseRecord, base_key, obstacle_to
from idunno.client.files.files import read_file
from idunno.client.serving.stored import stored_run_files
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX
from idunno.models.fetched.layers import digests_of
from idunno.models.fetched.record import INDEX_PATH
from idunno.models.images.image import Layer
from idunno.models.images.paths import BASE_RECORD_PATH, config_path, layer_path
from idunno.planner.builds.context import BuildContext
from idunno.planner.dockerfiles.parts import Parts
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import StoredModel
from idunno.scheduler.api.calls import FileVersion


class BuildNeeded(Exception):
    """The reason why an engine must build the image."""


async def stored_base(
    client: Base, serving: StoredModel, parts: Parts, context: BuildContext, options: ProjectOptions, architecture: str
) -> StoredBase:
    """Raises BuildNeeded, OSError."""
    version = serving.settings.version
    if options.fetches:
        raise BuildNeeded("`--fetch` runs the app on this machine; without it, a deploy keeps the fetched files")
    if obstacle := await in_thread(obstacle_to, parts, context):
        raise BuildNeeded(obstacle)
    if serving.other_authors != []:
        raise BuildNeeded(f"version {version} is another user's, and an image has only its deployer's layers")
    files = {file.path: file for file in serving.private_files}
    if BASE_RECORD_PATH not in files:
        raise BuildNeeded(f"version {version} has no record of its build")
    try:
        record = msgspec.json.decode(await _content(client, files, BASE_RECORD_PATH), type=BaseRecord)
        key = await in_thread(base_key, parts, context, architecture)
        if changed := key.difference_from(record.key):
            raise BuildNeeded(f"of a change in {changed} since version {version}")
        keeps_fetched = INDEX_PATH in files and options.fetch is not False
        return await _read_base(client, serving, files, record, keeps_fetched=keeps_fetched)
    except (IdunnoError, msgspec.MsgspecError) as error:
        raise BuildNeeded(f"the image of version {version} cannot be read ({error})") from None


async def _read_base(
    client: Base, serving: StoredModel, files: Mapping[str, FileVersion], record: BaseRecord, *, keeps_fetched: bool
) -> StoredBase:
    container = (await stored_run_files(client, serving)).launch.container
    config = await _content(client, files, config_path(container.image if container else ""))
    base = {layer.digest: layer for layer in record.base}
    kept = [one for one in digests_of(config) if one in base or (keeps_fetched and one not in record.above)]

    wanted = list({*kept, *record.data.values()})
    found = await asyncio.gather(*(_stored_layer(client, files, digest) for digest in wanted))
    layers = {layer.digest: layer for layer, _ in found} | base
    small = {layer.digest: content for layer, content in found if content is not None}
    data = {key: layers[digest] for key, digest in record.data.items()}
    return StoredBase(serving.settings.version, record, config, [layers[one] for one in kept], data, small)


async def _stored_layer(client: Base, files: Mapping[str, FileVersion], digest: str) -> tuple[Layer, bytes | None]:
    """With its content if it is a small file, which has no blocks to reuse."""
    file = _file_at(files, layer_path(digest))
    info = await client.file_client.stat(file.name, version=file.version)
    if info.size <= SMALL_BYTES_MAX:
        return Layer(digest, info.size), await _content(client, files, file.path)
    if (await client.file_client.where(file.name)).copies_found == 0:
        raise NotFound(f"layer {digest[:12]} is lost")
    return Layer(digest, info.size), None


async def _content(client: Base, files: Mapping[str, FileVersion], path: str) -> bytes:
    file = _file_at(files, path)
    return await read_file(client, file.name, client._deadline(), file.version)


def _file_at(files: Mapping[str, FileVersion], path: str) -> FileVersion:
    if path not in files:
        raise NotFound(f"{path} is missing")
    return files[path]
