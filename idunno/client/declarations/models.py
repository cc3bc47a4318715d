"""The steps to a model of a cluster file."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from idunno.base.errors import InvalidArgument, NotFound
from idunno.client.connection.base import log
from idunno.client.declarations import cluster_file, rollouts
from idunno.client.declarations.cluster_file import ModelEntry
from idunno.client.declarations.current import entry_with
from idunno.client.declarations.steps import Change, Step, differences
from idunno.client.deploy.container_choice import choose_container
from idunno.client.deploy.finding import NO_PROJECT, find_files, project_at, with_locality
from idunno.client.deploy.request import DeployRequest, Listener, Rollout
from idunno.client.deploy.steps import run_deploy
from idunno.client.fetching.planning import check_can_fetch, export_at
from idunno.client.fetching.stored import is_fetched_as_declared
from idunno.client.hub.downloads import STALL_S, pin
from idunno.client.hub.sources import source_of
from idunno.client.serving.predictions import encoded
from idunno.client.serving.stored import is_stored, origin_of_version, stored_bytes, stored_run_files, with_given
from idunno.client.sources import mlflow
from idunno.client.sources import models as sources
from idunno.client.sources.provenance import (
    Resolved,
    fingerprint_of_identity,
    fingerprint_with,
    fingerprints_of_version,
    with_differences,
)
from idunno.features.config.client import config_of
from idunno.features.expect.client import read_expectation
from idunno.features.machines import client as machines
from idunno.features.secrets.client.deploying import Provisions, provisions_of, with_secrets
from idunno.models.examples import example_or_path
from idunno.models.hosted.needs import Needs, StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel, upstream
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Start, entry_in
from idunno.models.kinds.repositories import Choices
from idunno.planner.builds.places import IMAGE, archive_in, is_image
from idunno.planner.projects.survey import surveying
from idunno.planner.runs.spec import RecordedFlags, RunSpec, run_spec
from idunno.scheduler.api.applications import (
    STORED_MODEL,
    ByVersion,
    ModelSettings,
    StoredModel,
)
from idunno.scheduler.api.calls import FROM_FILE

if TYPE_CHECKING:
    from idunno.client.groups import Client


class Wanted(NamedTuple):
    resolved: Resolved
    fingerprint: str
    is_serving: bool = False  # by its files, so also if it was deployed without a fingerprint
    is_container: bool = False
    old_fingerprints: Sequence[str] = ()  # those that release 0.6.0 may have recorded for it
    secrets: Mapping[str, str] = {}  # as in FoundModel


async def model_steps(
    cluster: Client,
    name: str,
    entry: ModelEntry,
    folder: Path,
    stored: StoredModel | None,
    *,
    has_failed: bool,
    in_rollout: bool,
    keep_owner: bool,
    yes: bool,
    told: Callable[[str], None],
) -> list[Step]:
    """`stored`: None if the model is not deployed. `told` gets why a model is not deployed."""
    if stored is None and entry.config is not None and entry == ModelEntry(config=entry.config):
        told(f"model {name} has only settings: with a path, it gets a version")
        return []
    if not entry.path:
        return _steps_without_path(cluster, name, entry, stored)
    request = with_locality(cluster, _request(name, entry, folder, keep_owner=keep_owner, yes=yes))
    if request.project.fetches:  # before the first change
        await check_can_fetch(cluster, request.project, is_unattended=False)
    config = await config_of(cluster, name) if entry.config is None else entry.config  # as the deploy will find it
    provisions = await provisions_of(cluster, name, request.project, request.secrets, request.ports, config)
    wanted = await _wanted(cluster, entry, request, provisions, folder, stored)
    resolved, is_serving = wanted.resolved, wanted.is_serving
    provisions = await with_secrets(cluster, name, provisions, wanted.secrets)
    alias = resolved.followed
    provisions.check_source(resolved.source, alias)
    shown = f"{alias} ({resolved.source})" if alias else entry.path
    request = replace(request, path=replace(resolved, followed=FROM_FILE + alias, inherits_needs=False))
    is_long = wanted.is_container or request.project.fetches  # then it must not be silent
    listener = Listener(told=log.warning) if is_long else Listener()
    if stored is None:
        await machines.check(cluster, name, entry.needs)
        return [
            Step(Change("add", "model", name, shown), partial(run_deploy, cluster, request, listener), is_deploy=True)
        ]

    # How the stored files would run with the entry's keys.
    flags = RecordedFlags(provisions.access, request.needs, request.counts)
    spec = run_spec(stored.runtime, await stored_run_files(cluster, stored), flags, config)
    history = stored.history
    is_fetched = await is_fetched_as_declared(cluster, stored, request.project, export_at(resolved.path))
    if not is_fetched or not _runs_as_stored(entry, spec, provisions, stored):  # then the files do not matter
        is_serving = False
        others = [past for past in history.deploys if past.version != history.serving]
        history = msgspec.structs.replace(history, deploys=others)
    if entry.canary or entry.strict or entry.path.startswith(mlflow.PREFIXES):
        fingerprint, *old = (
            fingerprint_with(provisions.fingerprint(one), entry.needs, provisions.access)
            for one in (wanted.fingerprint, *wanted.old_fingerprints)
        )
        verdict = rollouts.decide(history, fingerprint, alias, is_serving=is_serving, old=old)
        if verdict.why_not:
            told(f"model {name}: {shown} {verdict.why_not}")
            return _steps_without_deploy(cluster, entry, stored, verdict)
    elif is_serving and not has_failed:
        return _settings_steps(cluster, entry, stored)

    await machines.check(cluster, name, entry.needs)
    if history.serving:  # else there is nothing to compare it with
        request = replace(request, rollout=Rollout(canary=entry.canary, rule=entry.rule or None, strict=entry.strict))
    change = _new_version(request, shown, spec.needs.resolved(), stored, in_rollout=in_rollout)
    return [Step(change, partial(run_deploy, cluster, request, listener), is_deploy=True)]


def _request(name: str, entry: ModelEntry, folder: Path, *, keep_owner: bool, yes: bool) -> DeployRequest:
    choices = Choices.of(entry.task, entry.quantize, entry.options)
    if (source := source_of(entry.path)) is not None:
        choices = source.added_to(choices)
    return DeployRequest(
        name,
        entry.path,
        api=entry.api,
        choices=choices,
        project=entry.project(folder),
        secrets=entry.secrets,
        ports=entry.network,
        needs=entry.needs,
        counts=WorkerCounts(entry.workers, entry.min_workers, entry.max_workers),
        batch_size=entry.batch_size,
        weight=round(entry.weight, 3),
        keep_owner=keep_owner,
        may_take=True,  # `apply` has that confirmed before its first change
        yes=yes,
        expect=folder / Path(entry.expect).expanduser() if entry.expect else None,
    )


def _runs_as_stored(entry: ModelEntry, spec: RunSpec, provisions: Provisions, stored: StoredModel) -> bool:
    """Whether the version has the needs, secrets, ports and variables that the entry asks for."""
    if entry.path.startswith(mlflow.PREFIXES) and entry.env != spec.launch.env:  # its files may not be compared
        return False
    if (stored.own_settings and stored.own_settings.env) or not entry.env.keys().isdisjoint(stored.ceded):
        return False
    is_provided = provisions.access == stored.access and provisions.env_file.is_serving
    return is_provided and spec.needs.resolved() == stored.needs


def _new_version(request: DeployRequest, source: str, needs: Needs, stored: StoredModel, *, in_rollout: bool) -> Change:
    what = f"a new version from {source}"
    if needs != stored.needs:
        what += f", which requires {needs} instead of {stored.needs}"
    if request.rollout.canary:
        what += f", as a canary with {request.rollout.canary} % of the requests"
    if in_rollout:
        what += ", which ends the rollout"
    taken_from = stored.owner if stored.changes_owner and not request.keep_owner else ""
    if taken_from:
        what += f"; it passes from {taken_from} to you"
    return Change("change", "model", request.model, what, taken_from)


def _steps_without_path(cluster: Client, name: str, entry: ModelEntry, stored: StoredModel | None) -> list[Step]:
    if stored is None:
        raise NotFound(f'model {name} is not deployed, so the file must say where it is: path = "{name}.onnx"')
    if StatedNeeds(container=stored.needs.container).before(entry.needs).resolved(stored.needs) != stored.needs:
        raise InvalidArgument(
            f"model {name} requires {stored.needs}, and changing that takes a new version: give its path, "
            "as `idunno export --models DIR` does"
        )
    return _settings_steps(cluster, entry, stored)


def _steps_without_deploy(
    cluster: Client, entry: ModelEntry, stored: StoredModel, verdict: rollouts.Verdict
) -> list[Step]:
    name, history = stored.settings.model, stored.history
    steps = _settings_steps(cluster, entry, stored) if verdict.may_configure else []
    if verdict.ends_rollout:
        what = f"version {history.coming} is rolled back, because {entry.path} is no longer that model"
        rollback = partial(cluster.rollback, name, stored.settings.version)
        steps.append(Step(Change("change", "model", name, what), rollback, is_rollback=True))
    return steps


def _settings_steps(cluster: Client, entry: ModelEntry, stored: StoredModel) -> list[Step]:
    wanted = ModelSettings(
        stored.settings.model,
        stored.settings.version,
        workers=entry.workers,
        batch_size=entry.batch_size,
        weight=round(entry.weight, 3),
        workers_min=entry.min_workers,
        workers_max=entry.max_workers,
    )
    what = differences(*(cluster_file.given_fields(entry_with(one)) for one in (stored.settings, wanted)))
    return [Step(Change("change", "model", wanted.model, what), partial(cluster.configure, wanted))] if what else []


async def _wanted(
    cluster: Client,
    entry: ModelEntry,
    request: DeployRequest,
    provisions: Provisions,
    folder: Path,
    stored: StoredModel | None,
) -> Wanted:
    """What the entry's path stands for now. It is downloaded only if nothing else tells."""
    project, choices = request.project, request.choices
    place = await asyncio.to_thread(_from_folder, entry.path, folder)
    if await choose_container(cluster, replace(request, path=place)):
        from idunno.client.declarations.containers import compare_container  # other models need none of it

        resolved = await sources.resolve(cluster, place)
        request = replace(request, project=project_at(resolved, request, provisions))
        fingerprint, is_serving, secrets = await compare_container(cluster, resolved, request, stored)
        return Wanted(resolved, fingerprint, is_serving, is_container=True, secrets=secrets)
    if (source := source_of(entry.path)) is not None:
        project.refuse_for(NO_PROJECT)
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
    if upstream.is_source(entry.path):
        resolved = Resolved(entry.path)
    elif not sources.is_remote(resolved.path):
        path = await asyncio.to_thread(example_or_path, os.path.expanduser(entry.path))  # noqa: ASYNC240
        resolved = Resolved(folder / path)
    request = replace(request, project=project_at(resolved, request, provisions))
    async with AsyncExitStack() as copies:
        with surveying():
            found = await find_files(cluster, resolved, request, Listener(), copies)
        if request.expect is not None:  # as its deploy does
            table = (await read_expectation(cluster, request.expect, encoded, log.warning)).table
            found = await asyncio.to_thread(table.withheld_from, found)
        wordings = await _old_wordings(cluster, found, stored) if entry.canary or entry.strict else ()
        fingerprint, *old = await asyncio.to_thread(fingerprints_of_version, found, wordings)
        is_serving = await _is_version(cluster, found, stored)
        return Wanted(resolved, fingerprint, is_serving, old_fingerprints=old, secrets=found.secrets)


async def _old_wordings(cluster: Client, found: FoundModel, stored: StoredModel | None) -> set[tuple[str, ...]]:
    """The differences of this app and of its kept versions. Fingerprints of 0.6.0 include them."""
    if stored is None or found.runtime != WEB:
        return set()
    starts = [await asyncio.to_thread(lambda: found.run_files.launch.start)]
    for version in stored.versions:
        with suppress(NotFound):  # it has just been removed
            other = await cluster._call(STORED_MODEL, ByVersion(stored.settings.model, version))
            starts.append(entry_in(await stored_bytes(cluster, other, ENTRY) or b"{}").launch.start)
    return {start.differences for start in starts if start is not None}


def _from_folder(path: str, folder: Path) -> str | Path:
    """A file, folder or archive of the cluster file in `folder`. Other sources stay as they are."""
    local = folder / os.path.expanduser(path)
    if ":" not in path or os.path.exists(local):
        return local
    if is_image(path) and (archive := archive_in(path)) is not None:
        return f"{IMAGE}{(folder / archive).absolute()}"
    return path


async def _is_serving_number(cluster: Client, entry: ModelEntry, choices: Choices, stored: StoredModel | None) -> bool:
    """Whether the entry names the serving version as `export` does. Then MLflow is not needed."""
    if stored is None or not stored.history.serving or not entry.path.startswith("models:") or entry.api:
        return False
    serving = await cluster.model(stored.settings.model)
    return serving.source == entry.path and (await origin_of_version(cluster, stored)).choices == choices


async def _is_version(cluster: Client, found: FoundModel, stored: StoredModel | None) -> bool:
    if found.conversion is not None:
        return await origin_of_version(cluster, stored) == found.origin()
    if stored is not None and any(file.name == ENTRY for file in found.files):
        old = entry_in(await stored_bytes(cluster, stored, ENTRY) or b"{}")
        found = with_given(found, old.given)  # the same files are the same version, by whichever options
        if stored.runtime == WEB:
            start = old.launch.start or Start()  # its differences change nothing that runs
            found = with_differences(found, start.differences, start.findings)
    return stored is not None and await asyncio.to_thread(is_stored, found, stored)
