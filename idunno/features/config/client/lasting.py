"""Makes the variables, secrets and ports of a deploy last (decision 85).

A new version carries those of its deploy, and those that only the serving version has. Its name
gets them when it takes over, so a deploy that fails, and a canary, change no other version."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

import msgspec

from idunno.base.errors import Conflict, IdunnoError, PermissionDenied
from idunno.base.text import some_of
from idunno.client.connection.base import Base, log, new_request
from idunno.client.serving.stored import other_owners, own_settings, serving_version
from idunno.features.config.api import SET_CONFIG, ChangeConfig
from idunno.features.config.client import config_of, has_lasting_deploys
from idunno.features.secrets import api
from idunno.features.secrets.client.deploying import Provisions
from idunno.models.findings import Kind
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig, entries, lacking_in
from idunno.models.kinds import FoundModel, kind
from idunno.models.kinds.files import ENTRY, made_file
from idunno.models.kinds.launch import entry_with_env
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel
from idunno.wire.calls import Empty


async def check_inherited(client: Base, project: ProjectOptions, provisions: Provisions, own: ModelConfig) -> None:
    """Refuses a deploy that cannot keep `own`, the serving version's, before any build. Raises
    Conflict, PermissionDenied."""
    if not own or (serving := await serving_version(client, project.model)) is None:
        return
    access = provisions.access
    own = lacking_in(ModelConfig(env=dict(project.env), secrets=access.secret_names), own)
    if own.has_access and not project.is_local:
        raise PermissionDenied(
            f"{project.model} has secrets or ports, which no upload or watched folder gets: run `idunno deploy`"
        )
    if own.env and serving.has_weaker_author and (access or project.needs.device == "gpu"):
        raise Conflict(
            f"another user's variables ({some_of(list(own.env))}) could misuse this version's secrets, ports or GPU: "
            f"give each with `--env`, or first run `idunno config {project.model} --unset env`"
        )
    await _with_kept_secrets(client, project, serving, provisions, own.secrets)


async def with_settings(
    client: Base, project: ProjectOptions, found: FoundModel, provisions: Provisions, own: ModelConfig
) -> tuple[FoundModel, Provisions, ModelConfig | None]:
    """The version as it is submitted, and the settings that it gives its name. None: this cluster
    is not upgraded, so they stay the version's own. Raises Conflict, InvalidArgument."""
    env, access = found.run_files.launch.env, provisions.access
    own = lacking_in(ModelConfig(env=env, secrets=access.secret_names), own)
    lasting = [name for name in (*access.secret_names, *own.secrets) if name not in found.secrets]
    if (serving := await serving_version(client, project.model)) is not None:
        # Compose may have made these from an env file, which is not given again.
        unset = {one.subject for one in found.findings if one.kind == Kind.VARIABLE}
        unset -= {*env, *access.secret_names, *provisions.config.env, *provisions.config.secrets}
        names = [*own.secrets, *(name for name in serving.access.env_file if name in unset)]
        provisions = await _with_kept_secrets(client, project, serving, provisions, names)
    ports = lacking_in(await config_of(client, project.model), own).network if own.network else ()
    access = msgspec.structs.replace(provisions.access, ports=tuple(sorted({*access.ports, *ports})))
    provisions = replace(provisions, access=access)
    env = {name: value for name, value in (own.env | env).items() if name not in access.secret_names}
    if not await has_lasting_deploys(client):
        return _with_env(found, env), provisions, None
    secrets = tuple(name for name in lasting if name in access.secret_names)
    if secrets and serving is not None and (others := sorted(await other_owners(client, serving))):
        note = f"warning: {some_of(others)} may deploy {project.model}, and so can read its secrets"
        found = replace(found, notes=[*found.notes, note])
    return _with_env(found, {}), provisions, ModelConfig(env=env, secrets=secrets, network=access.ports)


def _with_env(found: FoundModel, env: dict[str, str]) -> FoundModel:
    entry = next((file for file in found.files if file.name == ENTRY), None)
    if entry is None or env == found.run_files.launch.env or not kind(found.runtime).runs_code:
        return found
    new = made_file(ENTRY, entry_with_env(entry.path.read_bytes() if entry.path else entry.content, env))
    return replace(found, files=[new if file is entry else file for file in found.files])


async def _with_kept_secrets(
    client: Base, project: ProjectOptions, serving: StoredModel, provisions: Provisions, names: Collection[str]
) -> Provisions:
    """With these secrets of the serving version. Raises Conflict if one would be lost."""
    if not names:
        return provisions
    model, access = project.model, provisions.access
    mine = (await client._call(api.SECRETS, Empty())).secrets if serving.other_authors == [] else []
    named = [one.name for one in mine if one.name in names and one.name in serving.access.secrets]
    copied = tuple(name for name in names if name not in named)
    sealed = await client._call(api.SEAL_ENV, api.EnvFile(model, dict(provisions.values), copied))
    lost = tuple(name for name in copied if name not in sealed.kept)
    if (lost := lacking_in(await config_of(client, model), ModelConfig(secrets=lost)).secrets) and not project.reset:
        raise Conflict(f"{_losing(serving, lost)}. Or give your own with `--secret` or `--env-file`")
    in_file = tuple(sorted({*access.env_file, *sealed.kept}))
    access = Access(tuple(sorted({*access.secrets, *named})), access.ports, in_file)
    return replace(provisions, access=access, env_file=sealed if in_file else api.SealedEnv())


def _losing(serving: StoredModel, names: Collection[str]) -> str:
    model, flags = serving.settings.model, " ".join(f"--secret {name}" for name in names)
    what = f"this would lose the secret {some_of(list(names))} of version {serving.settings.version}"
    if not serving.other_authors:
        return f"{what}: run `idunno config {model} {flags}` first, or `--env-file FILE` there"
    user = " or ".join(serving.other_authors)
    drop = " ".join(f"--unset secret.{name}" for name in names)
    return (
        f"{what}, which belongs to {user}: ask {user} to run `idunno config {model} {flags}`, "
        f"or do without it by `idunno config {model} {drop}`"
    )


async def keep_for_name(client: Base, model: str, successor: int = 0) -> None:
    """Before a version takes over that carries nothing, as in a rollback or a training: the name
    gets what only the serving version has. `successor`: that version, if it is stored. Raises
    Conflict, PermissionDenied."""
    serving = await serving_version(client, model)
    if serving is None or successor == serving.settings.version:
        return
    try:
        own = await own_settings(client, serving)
    except IdunnoError:  # its files are lost, which may be why it is replaced
        own = ModelConfig(secrets=serving.access.secret_names, network=serving.access.ports)
    if own and successor:
        own = lacking_in(await own_settings(client, await client._call(STORED_MODEL, ByVersion(model, successor))), own)
    config = await config_of(client, model)
    current = {name: value for name, value in config.env.items() if own.env.get(name) == value}  # others are outdated
    lacking = lacking_in(msgspec.structs.replace(config, env=current), own)
    if serving.other_authors:  # the grant may be that user's, and a missing port opens nothing
        lacking = msgspec.structs.replace(lacking, network=())
    if lacking.secrets:
        kept = (await client._call(api.SEAL_ENV, api.EnvFile(model, {}, lacking.secrets))).kept
        if lost := [name for name in lacking.secrets if name not in kept]:
            raise Conflict(_losing(serving, lost))
    if lacking:
        cedes = tuple(entries(lacking)) if await has_lasting_deploys(client) else ()
        change = ChangeConfig(model, lacking, new_request(), cedes=cedes, from_version=True)
        for text in (await client._change_routes(SET_CONFIG, change)).warnings:
            log.warning("warning: %s", text)
