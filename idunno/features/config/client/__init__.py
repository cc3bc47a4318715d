"""Reads the settings of a name, for the client's other methods."""

from __future__ import annotations

from idunno.base.errors import Incompatible
from idunno.client.connection.base import Base
from idunno.features.config.api import GET_CONFIG, StoredConfig
from idunno.models.hosted.config import LASTING_SINCE, ModelConfig
from idunno.models.hosted.stopping import stopped_error
from idunno.scheduler.api.calls import ByModel


async def stored_config(client: Base, model: str) -> StoredConfig:
    return await client._call(GET_CONFIG, ByModel(model))


async def config_for_deploy(client: Base, model: str) -> StoredConfig:
    """As `stored_config`. Raises ModelStopped."""
    stored = await stored_config(client, model)
    if stored.is_stopped:
        raise stopped_error(model)
    return stored


async def config_of(client: Base, model: str) -> ModelConfig:
    """Empty if the name has no settings, or is free."""
    return (await stored_config(client, model)).config


async def has_lasting_deploys(client: Base) -> bool:
    """Whether this cluster makes settings of a deploy's variables, secrets and ports."""
    try:
        await client._check_upgraded(LASTING_SINCE, "a deploy whose variables last")
    except Incompatible:
        return False
    return True
