"""Reads a version that the cluster has, to compare a new one with it."""

from __future__ import annotations

import io
import json
from dataclasses import replace

import msgspec

from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.client.connection.base import Base
from idunno.client.files.files import read_file
from idunno.features.replicas import client as replicas
from idunno.models import model_toml
from idunno.models.hosted.config import OF_COMPOSE, ModelConfig
from idunno.models.hosted.containers import Container
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.kinds import FoundModel, Origin, origin_of
from idunno.models.kinds.files import ENTRY, made_file
from idunno.models.kinds.launch import GivenOptions, launch_in
from idunno.models.kinds.run_files import RunFiles
from idunno.planner.runs.options import Previous
from idunno.planner.runs.spec import RecordedFlags, RunSpec, run_spec
from idunno.scheduler.api.applications import APPLICATIONS, STORED_MODEL, ByVersion, ListApplications, StoredModel
from idunno.scheduler.api.calls import VERSIONS, ByModel
from idunno.sdfs.core.block_id import block_id


async def serving_version(client: Base, model: str) -> StoredModel | None:
    """The version that a deploy would replace; None if the model is new."""
    try:
        return await client._call(STORED_MODEL, ByVersion(model))
    except NotFound:
        return None


async def previous_version(client: Base, model: str) -> Previous:
    if (serving := await serving_version(client, model)) is None:
        return Previous()
    kind = "" if serving.has_failed_to_start else serving.runtime
    return Previous(kind, frozenset(file.path for file in serving.files))


async def stored_spec(client: Base, stored: StoredModel, config: ModelConfig) -> RunSpec:
    """How a stored version runs with these settings of its name."""
    needs = StatedNeeds(stored.needs.labels, stored.needs.device, "", stored.needs.gpus, stored.needs.gpu_memory)
    flags = RecordedFlags(stored.access, needs, replicas.counts_of(stored))
    return run_spec(stored.runtime, await stored_run_files(client, stored), flags, config)


async def stored_run_files(client: Base, stored: StoredModel) -> RunFiles:
    """The ENTRY and the model.toml of a version. Its requirements are not fetched."""
    contents = {name: await stored_bytes(client, stored, name) for name in (ENTRY, model_toml.NAME)}
    try:
        model_toml.read(contents[model_toml.NAME])
    except InvalidArgument:  # such a version has failed, and says why
        contents[model_toml.NAME] = b""
    return RunFiles(lambda name: contents[name] or None)


async def own_settings(client: Base, stored: StoredModel) -> ModelConfig:
    """The variables, secrets and ports of a version that its name has not got: those of release
    0.8.0 or earlier, of a cluster file, or of a deploy that has not taken over."""
    if stored.own_settings is not None:
        return msgspec.structs.replace(stored.own_settings, network=stored.access.ports)
    env = launch_in(await stored_bytes(client, stored, ENTRY) or b"{}").env
    secrets = tuple(name for name in stored.access.secret_names if name not in OF_COMPOSE)
    env = {name: value for name, value in env.items() if name not in (*stored.ceded, *secrets)}
    return ModelConfig(env=env, secrets=secrets, network=stored.access.ports)


async def other_owners(client: Base, stored: StoredModel) -> set[str]:
    """The users but the caller who may choose its settings, and deploy code that gets them."""
    co_owners = (await client._call(VERSIONS, ByModel(stored.settings.model))).co_owners
    return {stored.owner, *co_owners} - {(await client._call(APPLICATIONS, ListApplications())).asker}


def with_given(found: FoundModel, given: GivenOptions | None) -> FoundModel:
    """The version, with this record in the ENTRY that discovery has written."""
    files = {file.name: file for file in found.files}
    if given is None or ENTRY not in files or files[ENTRY].path:
        return found
    entry = {**json.loads(files[ENTRY].content), "given": msgspec.to_builtins(given)}
    files[ENTRY] = made_file(ENTRY, json.dumps(entry).encode())
    return replace(found, files=list(files.values()))


async def container_of(client: Base, model: str, version: int) -> Container | None:
    """None if the version runs in the sandbox, or is another user's."""
    try:
        stored = await client._call(STORED_MODEL, ByVersion(model, version))
    except PermissionDenied:
        return None
    return launch_in(await stored_bytes(client, stored, ENTRY)).container if stored.needs.container else None


async def origin_of_version(client: Base, stored: StoredModel | None) -> Origin:
    content = await stored_bytes(client, stored, ENTRY) if stored is not None else b""
    return origin_of(content) if content else Origin()


async def stored_bytes(client: Base, stored: StoredModel, path: str) -> bytes:
    """Of one of the version's files; b"" if it has none with this path."""
    file = next((file for file in stored.files if file.path == path), None)
    return b"" if file is None else await read_file(client, file.name, client._deadline(), file.version)


def is_stored(found: FoundModel, stored: StoredModel) -> bool:
    """Whether the version has exactly these files."""
    blocks = {file.path: pieces for file, pieces in zip(stored.files, stored.blocks, strict=True)}
    if blocks.keys() != {file.name for file in found.files}:
        return False
    for file in found.files:
        with file.path.open("rb") if file.path is not None else io.BytesIO(file.content) as content:
            if any(block_id(content.read(size)) != block for block, size in blocks[file.name]) or content.read(1):
                return False
    return True
