"""Gathers the values with which a model runs: its name's, and those of its serving version."""

from __future__ import annotations

from contextlib import suppress

from idunno.base.errors import InvalidArgument, NotFound
from idunno.client.connection.base import Base
from idunno.client.files.files import read_file
from idunno.features.config.api import ConfigInfo, StoredConfig
from idunno.features.config.client import stored_config
from idunno.features.config.core import CONFIG, DEPLOY, MODEL_TOML, settings_of
from idunno.models import model_toml
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.launch import launch_in
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel


async def config_info(client: Base, model: str) -> ConfigInfo:
    name = await stored_config(client, model)
    sources = {CONFIG: name.config}
    try:
        version = await client._call(STORED_MODEL, ByVersion(model))
    except NotFound:
        return ConfigInfo(model, name.owner, 0, name.config, settings_of(sources))
    sources[DEPLOY] = await _flags(client, version, name)
    content = await _content(client, version, model_toml.NAME)
    with suppress(InvalidArgument):  # such a version has failed, and says why
        sources[MODEL_TOML] = ModelConfig(env=dict(model_toml.read(content).env))
    return ConfigInfo(model, version.owner, version.settings.version, name.config, settings_of(sources))


async def _flags(client: Base, version: StoredModel, name: StoredConfig) -> ModelConfig:
    return ModelConfig(
        env=launch_in(await _content(client, version, ENTRY) or b"{}").env,
        secrets=tuple(one for one in version.access.secret_names if one not in name.replaced_secrets),
        network=version.access.ports,
        workers=version.settings.workers,
        min_workers=version.settings.workers_min,
        max_workers=version.settings.workers_max,
    )


async def _content(client: Base, version: StoredModel, path: str) -> bytes:
    """Empty if the version has no such file."""
    for file in version.files:
        if file.path == path:
            return await read_file(client, file.name, client._deadline(), file.version)
    return b""
