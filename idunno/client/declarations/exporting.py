"""Writes what a cluster has as a cluster file."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.base.ids import application_named, check_file_name, check_label
from idunno.base.tasks import in_thread
from idunno.base.text import one_line
from idunno.client.containers.exports import export_image
from idunno.client.declarations import cluster_file, omissions
from idunno.client.declarations.cluster_file import ClusterFile, ModelEntry
from idunno.client.declarations.current import claimed_names, entry_with, own_name, tracking_of
from idunno.client.fetching.stored import export_fetched, has_fetched
from idunno.client.files.local_files import replacing_aside
from idunno.client.hub.sources import PREFIX
from idunno.client.serving.stored import (
    is_stored,
    origin_of_version,
    own_settings,
    stored_bytes,
    stored_run_files,
    stored_spec,
    with_given,
)
from idunno.features.accuracy.api import Tracking
from idunno.features.config.client import config_of
from idunno.features.locations.api import LOCATIONS
from idunno.features.replicas import client as replicas
from idunno.features.schedules.api import SCHEDULES
from idunno.models.hosted.access import Access
from idunno.models.hosted.replication import is_one_process
from idunno.models.hosted.sizes import exact_size
from idunno.models.kinds import Origin, entry_of, kind, upstream
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import entry_in, entry_with_env
from idunno.models.kinds.repositories import Choices
from idunno.planner.builds.places import EXPORTED_IMAGE
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import STORED_MODEL, Application, ByVersion, StoredModel
from idunno.scheduler.api.calls import ModelInfo
from idunno.wire.calls import Empty

if TYPE_CHECKING:
    from idunno.client.groups import Client


async def export(cluster: Client, path: str | os.PathLike[str] | None, models: str | os.PathLike[str] | None) -> str:
    folder = None if models is None else Path(models)
    listed = await cluster.applications()
    applications, rollouts = ({one.name: one for one in listed if one.trial == trial} for trial in (False, True))
    entries, at_first_version, owners, omitted = {}, set(), {}, list[str]()
    deployed = {info.model: info for info in await cluster.models()}
    for info in deployed.values():
        try:
            stored = await cluster._call(STORED_MODEL, ByVersion(info.model))
        except PermissionDenied:
            omitted.append(f"model {info.model}, which belongs to {info.owner}")
            continue
        if models is not None and stored.awaits_example:  # its files would be deployed without the check
            omitted.append(f"model {info.model}: it has not passed the check on its example")
            continue
        entries[info.model], lacking = await _model_entry(cluster, info, stored, folder, Path(path or "").parent)
        omitted += lacking
        if stored.settings.version == 1:
            at_first_version.add(info.model)
        may_see = False
        with suppress(PermissionDenied):  # a comment says so
            entries[info.model], may_see = replace(entries[info.model], track=await tracking_of(cluster, stored)), True
        owners[f"model {info.model}"] = stored.owner
        omitted += omissions.of_model(
            stored, rollouts.get(info.model), may_see_tracking=may_see, is_stopped=info.stopped
        )
    served = set(entries)
    for name, owner in (await claimed_names(cluster, deployed)).items():
        try:
            entries[name] = ModelEntry(config=await config_of(cluster, name))
        except PermissionDenied:
            omitted.append(f"the settings of {name}, which belong to {owner}")
            continue
        owners[f"model {name}"] = owner
    omitted += omissions.of_configs(entries)
    tracking = dict[str, Tracking | None]()
    for name, application in applications.items():
        with suppress(PermissionDenied):  # a comment says so
            tracking[name] = await tracking_of(cluster, application)
        omitted += omissions.of_application(application, may_see_tracking=name in tracking)
    all_streams = await cluster.streams()
    streams = [one for one in all_streams if one.source]
    omitted += [f"stream {one.name}, whose addresses only admins see" for one in all_streams if not one.source]
    owners |= {f"application {name}": one.owner for name, one in applications.items()}
    omitted += omissions.of_streams(streams)
    locations, schedules = await cluster._call(LOCATIONS, Empty()), await cluster._call(SCHEDULES, Empty())
    owners |= {f"schedule {info.name}": info.owner for info in schedules.schedules}
    omitted += omissions.of_schedules(schedules.schedules)
    if omitted or (owners and {*owners.values()} != {await own_name(cluster)}):
        omitted += omissions.of_owners(owners)
    whole = ClusterFile(
        entries,
        applications,
        {one.name: one.spec for one in streams},
        {location.url: location for location in locations.locations},
        {info.name: info.spec for info in schedules.schedules},
        tracking,
    )
    left_out = ""
    if models is not None:  # in another cluster, these would fail or call other models
        renumbered = _take_out(whole, lambda one: _is_renumbered(one, at_first_version))
        broken = _take_out(whole, lambda one: bool(one.awaited or {v.model for v in one.variants()} - served))
        for schedule in schedules.schedules:
            named = application_named(schedule.dataset.model, deployed, whole.applications)
            if named not in whole.applications and schedule.dataset.model not in served:
                broken.schedules[schedule.name] = whole.schedules.pop(schedule.name)
        left_out = omissions.commented_tables(omissions.BROKEN, broken)
        left_out += omissions.commented_tables(omissions.RENUMBERED, renumbered)
    text = cluster_file.write(whole)
    text += omissions.commented(omissions.OMITTED, [*omitted, omissions.NEVER_EXPORTED]) if omitted else ""
    text += left_out
    if path is not None:
        async with replacing_aside(Path(path)) as file:
            await in_thread(file.write, text.encode())
    return text


async def _model_entry(
    cluster: Client, info: ModelInfo, stored: StoredModel, models: Path | None, start: Path
) -> tuple[ModelEntry, list[str]]:
    """The entry that deploys a version again, and what it omits. `models`: the folder to fetch
    into. `start`: the folder of the cluster file."""
    config = await config_of(cluster, info.model)
    spec = await stored_spec(cluster, stored, config)
    bare = await _with_needs(cluster, entry_with(stored.settings), stored)
    omitted = []
    env = (await own_settings(cluster, stored)).env
    if info.runtime == upstream.KIND:
        entry = _with_servers(bare, await stored_bytes(cluster, stored, upstream.FILE))
    elif models is not None and spec.launch.container is not None:
        folder = models / f"{check_label('model', info.model)}-{stored.settings.version}"
        await export_image(cluster, stored, spec.launch.container.image, folder / EXPORTED_IMAGE)
        await export_fetched(cluster, stored, folder)
        await _fetch_model(cluster, stored, folder, None if env == spec.launch.env else env)
        entry = replace(bare, path=await asyncio.to_thread(lambda: os.path.relpath(folder, start)))
    elif models is not None:
        folder = models / f"{check_label('model', info.model)}-{stored.settings.version}"
        await export_fetched(cluster, stored, folder)
        await _fetch_model(cluster, stored, folder, None if env == spec.launch.env else env)
        place, api = await asyncio.to_thread(_as_deployed, folder, stored, info.runtime, start)
        entry = replace(bare, path=place, api=api)
    else:
        entry = _with_source(bare, info, await origin_of_version(cluster, stored), env)
        if entry.path and has_fetched(stored):
            omitted.append("its fetched files; in another cluster, it needs `fetch = true`")

    access = stored.access or Access(config.secrets, config.network)
    if entry.path and access and stored.other_authors != []:
        entry = bare
        omitted.append(f"its path, or another user's code would get your {access}")
    elif entry.path:
        env_file = f"{info.model}.env" if stored.access.env_file else ""  # or `apply` would drop its values
        entry = replace(
            entry, secrets=list(stored.access.secrets), network=list(stored.access.ports), env_file=env_file
        )
    if info.source not in ("", entry.path):
        omitted.append(f"its source, {one_line(info.source)}")
    if replicas.is_replicated_app(stored, config) and is_one_process(
        replicas.choice_for(spec).replication, spec.counts
    ):
        omitted.append("its replicas; in another cluster, they need `workers = N`")
    entry = replace(entry, config=config or None, stopped=info.stopped or None)
    return entry, [f"model {info.model}: {what}" for what in omitted]


async def _with_needs(cluster: Client, entry: ModelEntry, stored: StoredModel) -> ModelEntry:
    """`entry` with the keys that reproduce what the version requires."""
    files = await stored_run_files(cluster, stored)
    needs, default = stored.needs, files.toml.needs.resolved()
    require = list(needs.labels) if needs.labels or default.labels else None
    device = needs.device if needs.gpu or default.gpu else ""
    gpus, share = needs.gpus if needs.gpus > 1 else 0, exact_size(needs.gpu_memory) if needs.gpu_memory else ""
    return replace(entry, require=require, device=device, gpus=gpus, gpu_memory=share)


def _with_source(entry: ModelEntry, info: ModelInfo, origin: Origin, env: dict[str, str]) -> ModelEntry:
    """`entry` with the version's source as its path, if that always gives the same files."""
    source = info.source or origin.source
    if source.startswith((PREFIX, "models:")) or (source.startswith("runs:") and info.runtime == "mlflow"):
        return replace(entry, path=source, env=env, **asdict(origin.choices))
    return entry


def _with_servers(entry: ModelEntry, content: bytes) -> ModelEntry:
    """The entry that deploys these stored settings again. Raises InvalidArgument."""
    options = msgspec.to_builtins(upstream.decode(content))
    path, task = upstream.PREFIX + ",".join(options.pop("addresses")), ",".join(options.pop("tasks", ()))
    return replace(entry, path=path, task=task, options=options)


async def _fetch_model(cluster: Client, stored: StoredModel, folder: Path, env: dict[str, str] | None) -> None:
    """`env`: the version's own variables, if its files have others."""
    for file in stored.files:
        target = folder / check_file_name(file.path)
        target.parent.mkdir(parents=True, exist_ok=True)
        await cluster.get(file.name, target, version=file.version)
        if env is not None and file.path == ENTRY:
            await in_thread(target.write_bytes, entry_with_env(await in_thread(target.read_bytes), env))


def _as_deployed(folder: Path, stored: StoredModel, runtime: str, start: Path) -> tuple[str, str]:
    """The path from `start` and the entry point by which the fetched files are this model again. It
    was deployed as a folder, or as one of its files."""
    entry, api = entry_of(folder, kind(runtime))
    given = entry_in((folder / ENTRY).read_bytes()).given if (folder / ENTRY).is_file() else None
    for path in (folder, entry, *(folder / file.path for file in stored.files[:1])):
        for named in dict.fromkeys(("", api)):
            with suppress(InvalidArgument):  # try the next candidate
                if is_stored(with_given(find_project(path, named, Choices(), ProjectOptions()), given), stored):
                    return os.path.relpath(path, start), named
    return os.path.relpath(folder, start), api


def _take_out(file: ClusterFile, is_wanted: Callable[[Application], bool]) -> ClusterFile:
    """Move these applications, and their streams, into a file of their own."""
    applications = {
        name: file.applications.pop(name) for name, one in list(file.applications.items()) if is_wanted(one)
    }
    streams = {name: file.streams.pop(name) for name, one in list(file.streams.items()) if one.model in applications}
    return ClusterFile({}, applications, streams, tracking=file.tracking)


def _is_renumbered(application: Application, at_first_version: set[str]) -> bool:
    """Whether it names a version whose number would differ in another cluster."""
    numbered = (variant for variant in application.variants() if variant.version)
    return any(variant.version > 1 or variant.model not in at_first_version for variant in numbered)
