"""The step to a model's `config` table in a cluster file."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.connection.base import Base, log, new_request
from idunno.client.declarations.cluster_file import ModelEntry, config_fields
from idunno.client.declarations.steps import Change, Step, differences
from idunno.features.config.api import ChangeConfig
from idunno.features.config.client import config_of
from idunno.features.config.client.methods import change_config
from idunno.features.domain.client import hosts_of
from idunno.features.secrets.client.deploying import check_has_secrets
from idunno.models.hosted.config import ModelConfig, checked, entries, joined, lacking_in
from idunno.models.hosted.replication import flag_against_sleep
from idunno.planner.runs.supplied import names_in
from idunno.scheduler.api.applications import StoredModel


async def config_step(
    client: Base, model: str, wanted: ModelConfig | None, stored: StoredModel | None, *, precedes_deploy: bool
) -> Step | None:
    """None without a table, or if the name has these settings. Raises NotFound."""
    if wanted is None or wanted == (current := await config_of(client, model)):
        return None
    if wanted.public:
        checked(wanted, has_domain=bool((await hosts_of(client, model)).domain))
    may_have_image = precedes_deploy or (stored is not None and stored.container)
    if current.allow_images and not wanted.allow_images and may_have_image:  # CI could not undo that
        raise InvalidArgument(
            f"the file would unset allow-images, which can stop {model}: add `allow_images = true` to its config "
            f"table, or first run `idunno config {model} --unset allow-images`"
        )
    # A secret that the name has keeps its value, whoever applies the file.
    new_secrets = tuple(name for name in wanted.secrets if name not in current.secrets)
    of_version = stored.access.secret_names if stored is not None else ()  # after a transfer, these can be copied
    await check_has_secrets(client, [name for name in new_secrets if name not in of_version])

    kept = entries(wanted)
    unset = tuple(key for key in entries(current) if key not in kept)
    # A link that is given again would accept a stranger who has taken its target's name.
    new_links = {host: value for host, value in wanted.links.items() if current.links.get(host) != value}
    given = msgspec.structs.replace(wanted, secrets=new_secrets, links=new_links)
    request = ChangeConfig(model, given, new_request(), unset)
    change = Change("change" if current else "add", "config", model, differences(_items(current), _items(wanted)))
    return Step(change, partial(_store, client, request, precedes_deploy=precedes_deploy))


async def with_entry_values(client: Base, model: str, entry: ModelEntry, folder: Path) -> ModelConfig | None:
    """The entry's table, with those of the name's settings that the entry itself gives. A `deploy`
    has made settings of them, and the serving version must have them until the next one serves."""
    if entry.config is None:
        return None
    current, env_file = await config_of(client, model), entry.project(folder).env_file
    names = {*entry.env, *entry.secrets, *(await asyncio.to_thread(names_in, env_file) if env_file else ())}
    shared = ModelConfig(
        env={name: value for name, value in current.env.items() if name in names},
        secrets=tuple(name for name in current.secrets if name in names),
        network=tuple(port for port in current.network if port in entry.network),
    )
    return joined(entry.config, lacking_in(entry.config, shared))


def split_off_sleep(
    client: Base, model: str, wanted: ModelConfig | None, stored: StoredModel | None
) -> tuple[ModelConfig | None, list[Step]]:
    """The settings that precede the model's own steps, and the step that follows them. A name can
    sleep only once these have removed its minimum of workers, or its reserved GPUs."""
    is_kept_loaded = stored is not None and flag_against_sleep(stored.needs.gpus, stored.settings.workers_min)
    if wanted is None or not wanted.sleep_after or not is_kept_loaded:
        return wanted, []
    request = ChangeConfig(model, ModelConfig(sleep_after=wanted.sleep_after), new_request())
    change = Change("change", "config", model, differences({}, _items(request.given)))
    return msgspec.structs.replace(wanted, sleep_after=0), [Step(change, partial(change_config, client, request, None))]


def _items(config: ModelConfig) -> dict[str, object]:
    """Its keys in the file, with one for each variable, to show only what differs."""
    items: dict[str, object] = {}
    for key, value in config_fields(config).items():
        if isinstance(value, dict):
            items |= {f"{key}.{name}": item for name, item in value.items()}
        else:
            items[key] = value
    return items


async def _store(client: Base, request: ChangeConfig, *, precedes_deploy: bool) -> None:
    try:
        await change_config(client, request, None)
    except ModelFailed:
        if not precedes_deploy:
            raise
        # The settings may be made for the new version, as with a renamed variable.
        log.warning(
            "warning: the serving version of %s does not load with the new settings, so it cannot restart or be "
            "rolled back to; the new version follows",
            request.model,
        )
