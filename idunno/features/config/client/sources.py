"""Gathers the values with which a model runs: its name's, and those of its serving version."""

from __future__ import annotations

import math
from collections.abc import Container, Iterable
from functools import reduce

from msgspec.structs import replace

from idunno.base.errors import NotFound
from idunno.client.connection.base import Base
from idunno.client.serving.stored import own_settings, serving_version, stored_run_files
from idunno.features.config.api import ChangeConfig, ConfigInfo
from idunno.features.config.client import config_of, has_lasting_deploys, stored_config
from idunno.features.config.core import CONFIG, DEPLOY, MODEL_TOML, settings_of
from idunno.models.hosted.config import LASTING_SINCE, OF_COMPOSE, ModelConfig, entries, without
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel


async def config_info(client: Base, model: str) -> ConfigInfo:
    name = await stored_config(client, model)
    sources = {CONFIG: name.config}
    try:
        version = await client._call(STORED_MODEL, ByVersion(model))
    except NotFound:
        return ConfigInfo(model, name.owner, 0, name.config, settings_of(sources))
    files = await stored_run_files(client, version)
    sources[DEPLOY] = await of_version(client, version, name.replaced_secrets)
    sources[MODEL_TOML] = ModelConfig(
        env=dict(files.toml.env),
        load_timeout=math.ceil(files.toml.load_timeout_s or 0),
        request_timeout=math.ceil(files.toml.timeout_s or 0),
    )
    return ConfigInfo(model, version.owner, version.settings.version, name.config, settings_of(sources))


async def of_version(client: Base, version: StoredModel, but: Container[str] = ()) -> ModelConfig:
    """All that a version has of its own, without the secrets in `but`."""
    return ModelConfig(
        env=(await own_settings(client, version)).env,
        secrets=tuple(one for one in version.access.secret_names if one not in but and one not in OF_COMPOSE),
        network=version.access.ports,
        workers=version.settings.workers,
        min_workers=version.settings.workers_min,
        max_workers=version.settings.workers_max,
    )


async def replacing_versions(client: Base, change: ChangeConfig) -> ChangeConfig:
    """The change, so that it also replaces or removes what the versions have of their own. Raises
    Incompatible if it could not."""
    if (version := await serving_version(client, change.model)) is None:
        return change
    own, given = await of_version(client, version), change.given
    if not await has_lasting_deploys(client):
        if _removed(own, change.unset) or any(own.env.get(name, text) != text for name, text in given.env.items()):
            await client._check_upgraded(LASTING_SINCE, "changing an option of `deploy` without a deploy")
        return change
    cedes = {*_removed(own, change.unset), *_removed(await config_of(client, change.model), change.unset)}
    cedes.update(entries(ModelConfig(env=given.env, secrets=given.secrets, network=given.network)))
    if any(given.counts):  # the three counts come from one source
        wanted, minimum, maximum = given.counts.over(reduce(without, change.unset, own).counts)
        given = replace(given, workers=wanted, min_workers=minimum, max_workers=maximum)
        cedes.update(("workers", "min-workers", "max-workers"))
    return replace(change, given=given, cedes=tuple(sorted(cedes)))


def _removed(config: ModelConfig, unset: Iterable[str]) -> set[str]:
    return entries(config).keys() - entries(reduce(without, unset, config)).keys()
