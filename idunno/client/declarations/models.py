"""The steps to a model of a cluster file."""

from __future__ import annotations

import asyncio
import dataclasses
import io
import os
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, NotFound
from idunno.client import compat
from idunno.client.connection.base import log
from idunno.client.declarations import rollouts
from idunno.client.declarations.steps import Change, Step, differences
from idunno.client.files.files import read_file
from idunno.client.hub.downloads import STALL_S, pin
from idunno.client.hub.sources import source_of
from idunno.client.serving import cluster_file
from idunno.client.serving.cluster_file import ModelEntry
from idunno.client.serving.servers import servers
from idunno.client.sources import mlflow
from idunno.client.sources import models as sources
from idunno.client.sources.provenance import Resolved, fingerprint_of_files, fingerprint_of_identity, fingerprint_with
from idunno.features.machines import client as machines
from idunno.features.replicas import client as replicas
from idunno.features.secrets.client.deploying import provisions_of
from idunno.models import model_toml
from idunno.models.examples import example_or_path
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import is_one_process
from idunno.models.kinds import FoundModel, Origin, origin_of, upstream
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.launch import launch_in
from idunno.models.kinds.repositories import Choices
from idunno.models.projects.find import find_project
from idunno.scheduler.api.applications import (
    ModelSettings,
    StoredModel,
)
from idunno.sdfs.core.block_id import block_id

if TYPE_CHECKING:
    from idunno.client.api import Cluster


class Wanted(NamedTuple):
    resolved: Resolved
    fingerprint: str
    is_serving: bool = False  # by its files, so also if it was deployed without a fingerprint


async def model_steps(
    cluster: Cluster,
    name: str,
    entry: ModelEntry,
    folder: Path,
    stored: StoredModel | None,
    *,
    has_failed: bool,
    in_rollout: bool,
    keep_owner: bool,
    told: Callable[[str], None],
) -> list[Step]:
    """`stored`: None if the model is not deployed. `told` gets why a model is not deployed."""
    if not entry.path:
        if stored is None:
            raise NotFound(f'model {name} is not deployed, so the file must say where it is: path = "{name}.onnx"')
        if entry.needs.resolved(stored.needs) != stored.needs:
            raise InvalidArgument(
                f"model {name} requires {stored.needs}, and changing that takes a new version: give its path, "
                "as `idunno export --models DIR` does"
            )
        return _settings_steps(cluster, entry, stored)
    if entry.canary or entry.strict:
        await cluster._check_upgraded(7, "a file with canary or strict")
    choices = Choices.of(entry.task, entry.quantize, entry.options)
    if (source := source_of(entry.path)) is not None:
        choices = source.added_to(choices)
    provisions = await provisions_of(cluster, name, entry.project(folder), entry.secrets, entry.network)
    resolved, fingerprint, is_serving = await _wanted(cluster, entry, choices, folder, stored)
    fingerprint = fingerprint_with(provisions.fingerprint(fingerprint), entry.needs, provisions.access)
    alias = resolved.followed
    provisions.check_source(resolved.source, alias)
    shown = f"{alias} ({resolved.source})" if alias else entry.path
    path = dataclasses.replace(resolved, followed=rollouts.FILE + alias, inherits_needs=False)
    deploy = partial(
        cluster.deploy,
        name,
        path,
        api=entry.api,
        keep_owner=keep_owner,
        require=entry.require,
        device=entry.device,
        secrets=entry.secrets,
        network=entry.network,
        **{key: value for key, value in asdict(provisions.project).items() if key not in ("model", "path", "access")},
        **asdict(choices),
        **_settings(entry),
    )
    if stored is None:
        await machines.check(cluster, name, entry.needs)
        return [Step(Change("add", "model", name, shown), deploy)]
    needs, history = entry.needs.before(await _needs_in_files(cluster, stored)).resolved(), stored.history
    is_provided = provisions.access == stored.access and provisions.env_file.is_serving
    if entry.path.startswith(mlflow.PREFIXES):  # its files may not have been compared
        is_provided &= entry.env == await stored_variables(cluster, stored)
    if needs != stored.needs or not is_provided:  # then the files do not matter
        is_serving = False
        history = replace(history, deploys=[past for past in history.deploys if past.version != history.serving])
    if entry.canary or entry.strict or entry.path.startswith(mlflow.PREFIXES):
        verdict = rollouts.decide(history, fingerprint, alias, is_serving=is_serving)
        if verdict.why_not:
            told(f"model {name}: {shown} {verdict.why_not}")
            return _steps_without_deploy(cluster, entry, stored, verdict)
    elif is_serving and not has_failed:
        return _settings_steps(cluster, entry, stored)
    await machines.check(cluster, name, entry.needs)
    what = f"a new version from {shown}"
    if needs != stored.needs:
        what += f", which requires {needs} instead of {stored.needs}"
    if stored.history.serving:  # else there is nothing to compare it with
        deploy = partial(deploy, canary=entry.canary, rule=entry.rule or None, strict=entry.strict)
        what += f", as a canary with {entry.canary} % of the requests" if entry.canary else ""
    what += ", which ends the rollout" if in_rollout else ""
    taken_from = stored.owner if stored.changes_owner and not keep_owner else ""
    what += taken_from and f"; it passes from {taken_from} to you"
    return [Step(Change("change", "model", name, what, taken_from), deploy)]


def _steps_without_deploy(
    cluster: Cluster, entry: ModelEntry, stored: StoredModel, verdict: rollouts.Verdict
) -> list[Step]:
    name, history = stored.settings.model, stored.history
    steps = _settings_steps(cluster, entry, stored) if verdict.may_configure else []
    if verdict.ends_rollout:
        what = f"version {history.coming} is rolled back, because {entry.path} is no longer that model"
        steps.append(
            Step(Change("change", "model", name, what), partial(cluster.rollback, name, stored.settings.version))
        )
    return steps


def _settings(entry: ModelEntry) -> dict[str, Any]:
    return {
        "workers": entry.workers,
        "batch_size": entry.batch_size,
        "weight": round(entry.weight, 3),
        "workers_min": entry.min_workers,
        "workers_max": entry.max_workers,
    }


def _settings_steps(cluster: Cluster, entry: ModelEntry, stored: StoredModel) -> list[Step]:
    wanted = ModelSettings(stored.settings.model, stored.settings.version, **_settings(entry))
    what = differences(*(cluster_file.given_fields(entry_with(one)) for one in (stored.settings, wanted)))
    return [Step(Change("change", "model", wanted.model, what), partial(cluster.configure, wanted))] if what else []


async def _wanted(
    cluster: Cluster, entry: ModelEntry, choices: Choices, folder: Path, stored: StoredModel | None
) -> Wanted:
    project = entry.project(folder)
    if source_of(entry.path) is not None or upstream.is_source(entry.path):
        project.refuse_for("a model of the hub, or a server")
    if (source := source_of(entry.path)) is not None:
        before = await origin_of_version(cluster, stored)
        if (before.source, before.choices) != (str(source), choices):  # else the hub is not needed
            source = await pin(source, choices, cluster._deadline(STALL_S).total_s, log.warning)
        fingerprint = fingerprint_of_identity(str(source), entry.api, choices)
        return Wanted(Resolved(str(source)), fingerprint, (before.source, before.choices) == (str(source), choices))
    if not project.flags() and await _is_serving_number(cluster, entry, choices, stored):
        return Wanted(Resolved(entry.path), "", is_serving=True)
    is_beside = await asyncio.to_thread(os.path.exists, folder / entry.path)  # its name may have a colon
    resolved = await sources.resolve(cluster, Path(entry.path) if is_beside else entry.path)
    resolved = sources.with_options(resolved, project)
    if resolved.identity:
        return Wanted(resolved, fingerprint_of_identity(resolved.identity, entry.api, choices))
    async with AsyncExitStack() as copies:
        if upstream.is_source(entry.path):
            found = servers(entry.path, entry.api, choices)
        elif sources.is_remote(resolved.path):
            found = await copies.enter_async_context(
                sources.fetched(cluster, resolved, entry.api, choices, None, project)
            )
        else:
            path = folder / await asyncio.to_thread(example_or_path, os.path.expanduser(entry.path))  # noqa: ASYNC240
            resolved = Resolved(path)
            found = await asyncio.to_thread(find_project, path, entry.api, choices, project)
        fingerprint = await asyncio.to_thread(fingerprint_of_files, found)
        found = await compat.with_installable_lock(cluster, found)
        return Wanted(resolved, fingerprint, await _is_version(cluster, found, stored))


async def _is_serving_number(cluster: Cluster, entry: ModelEntry, choices: Choices, stored: StoredModel | None) -> bool:
    """Whether the entry names the serving version as `export` does. Then MLflow is not needed."""
    if stored is None or not stored.history.serving or not entry.path.startswith("models:") or entry.api:
        return False
    serving = await cluster.model(stored.settings.model)
    return serving.source == entry.path and (await origin_of_version(cluster, stored)).choices == choices


async def _is_version(cluster: Cluster, found: FoundModel, stored: StoredModel | None) -> bool:
    if found.conversion is not None:
        return await origin_of_version(cluster, stored) == found.origin()
    return stored is not None and await asyncio.to_thread(is_stored, found, stored)


async def origin_of_version(cluster: Cluster, stored: StoredModel | None) -> Origin:
    content = await stored_bytes(cluster, stored, ENTRY) if stored is not None else b""
    return origin_of(content) if content else Origin()


async def stored_variables(cluster: Cluster, stored: StoredModel) -> dict[str, str]:
    return launch_in(await stored_bytes(cluster, stored, ENTRY) or b"{}").env


async def stored_bytes(cluster: Cluster, stored: StoredModel, path: str) -> bytes:
    """Of one of the version's files; b"" if it has none with this path."""
    file = next((file for file in stored.files if file.path == path), None)
    return b"" if file is None else await read_file(cluster, file.name, cluster._deadline(), file.version)


async def _needs_in_files(cluster: Cluster, stored: StoredModel) -> StatedNeeds:
    content = await stored_bytes(cluster, stored, model_toml.NAME)
    try:
        return model_toml.read(content).needs
    except InvalidArgument:  # such a version has failed, and says why
        return StatedNeeds()


async def with_needs(cluster: Cluster, entry: ModelEntry, stored: StoredModel) -> ModelEntry:
    """`entry` with the keys that reproduce what the version requires."""
    needs, default = stored.needs, (await _needs_in_files(cluster, stored)).resolved()
    require = list(needs.labels) if needs.labels or default.labels else None
    return replace(entry, require=require, device=needs.device if needs.gpu or default.gpu else "")


async def has_unpromised_replicas(cluster: Cluster, stored: StoredModel) -> bool:
    """Whether it is an app with replicas that would get one process in another cluster."""
    if not replicas.is_replicated_app(stored):
        return False
    launch = launch_in(await stored_bytes(cluster, stored, ENTRY) or b"{}")
    settings = model_toml.read(await stored_bytes(cluster, stored, model_toml.NAME))
    choice = replicas.choose(launch, settings.processes, replicas.counts_of(stored))
    return is_one_process(choice.replication, choice.counts)


def entry_with(settings: ModelSettings, path: str = "", api: str = "") -> ModelEntry:
    limits = settings.workers_min, settings.workers_max
    return ModelEntry(path, api, settings.workers, settings.batch_size, settings.weight, *limits)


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
