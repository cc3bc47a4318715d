"""Gathers the values with which a model runs: its name's, and those of its serving version."""

from __future__ import annotations

import math

from idunno.base.errors import NotFound
from idunno.client.connection.base import Base
from idunno.client.serving.stored import stored_run_files
from idunno.features.config.api import ConfigInfo, StoredConfig
from idunno.features.config.client import stored_config
from idunno.features.config.core import CONFIG, DEPLOY, MODEL_TOML, settings_of
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds.launch import Launch
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel


async def config_info(client: Base, model: str) -> ConfigInfo:
    name = await stored_config(client, model)
    sources = {CONFIG: name.config}
    try:
        version = await client._call(STORED_MODEL, ByVersion(model))
    except NotFound:
        return ConfigInfo(model, name.owner, 0, name.config, settings_of(sources))
    files = await stored_run_files(client, version)
    sources[DEPLOY] = _flags(version, files.launch, name)
    sources[MODEL_TOML] = ModelConfig(
        env=dict(files.toml.env),
        load_timeout=math.ceil(files.toml.load_timeout_s or 0),
        request_timeout=math.ceil(files.toml.timeout_s or 0),
    )
    return ConfigInfo(model, version.owner, version.settings.version, name.config, settings_of(sources))


def _flags(version: StoredModel, launch: Launch, name: StoredConfig) -> ModelConfig:
    return ModelConfig(
        env=launch.env,
        secrets=tuple(one for one in version.access.secret_names if one not in name.replaced_secrets),
        network=version.access.ports,
        workers=version.settings.workers,
        min_workers=version.settings.workers_min,
        max_workers=version.settings.workers_max,
    )
