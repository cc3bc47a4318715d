# Applies a cluster file to the cluster, and exports one.
#
# Rule 1: the file is read and compared as a whole before anything is changed.
# Rule 2: models are added before the applications and streams that name them, and removed after
#         them. So a run that ends half-way leaves a cluster that works, and the next does the rest.
# Rule 3: what the file does not name stays. Pruning takes only what the caller owns.
from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX, application_named, check_file_name, check_label
from idunno.base.tasks import in_thread
from idunno.base.text import one_line
from idunno.client import compat
from idunno.client.declarations.datasets import dataset_steps
from idunno.client.declarations.models import (
    entry_with,
    has_unpromised_replicas,
    is_stored,
    model_steps,
    origin_of_version,
    stored_bytes,
    stored_variables,
    with_needs,
)
from idunno.client.declarations.steps import Change, Step, differences
from idunno.client.files.local_files import replacing_aside
from idunno.client.hub.sources import PREFIX
from idunno.client.serving import cluster_file, omissions, removals
from idunno.client.serving.cluster_file import ClusterFile
from idunno.client.serving.servers import with_servers
from idunno.features.accuracy.api import ACCURACY, TRACK, GetAccuracy, Track, Tracking
from idunno.features.streams.api import STREAMS, StreamSpec
from idunno.features.streams.core.specs import check_beside
from idunno.models.kinds import entry_of, kind, upstream
from idunno.models.kinds.repositories import Choices
from idunno.models.projects.find import find_project
from idunno.models.projects.options import ProjectOptions
from idunno.scheduler.api.applications import (
    APPLICATIONS,
    STORED_MODEL,
    Application,
    ByVersion,
    ListApplications,
    StoredModel,
)
from idunno.wire.calls import Empty

if TYPE_CHECKING:
    from idunno.client.api import Cluster


async def export(cluster: Cluster, path: str | os.PathLike[str] | None, models: str | os.PathLike[str] | None) -> str:
    listed = await cluster.applications()
    applications, rollouts = ({one.name: one for one in listed if one.trial == trial} for trial in (False, True))
    entries, at_first_version, owners, omitted = {}, set(), {}, list[str]()
    deployed = {info.model: info for info in await cluster.models()}
    for info in deployed.values():
        stored, place, api = await cluster._call(STORED_MODEL, ByVersion(info.model)), "", ""
        if models is not None and stored.awaits_example:  # its files would be deployed without the check
            omitted.append(f"model {info.model}: it has not passed the check on its example")
            continue
        if models is not None and info.runtime != upstream.KIND:
            folder = Path(models) / f"{check_label('model', info.model)}-{stored.settings.version}"
            await _fetch_model(cluster, stored, folder)
            place, api = await asyncio.to_thread(_as_deployed, folder, stored, info.runtime, Path(path or "").parent)
        entries[info.model] = await with_needs(cluster, entry_with(stored.settings, place, api), stored)
        if info.runtime == upstream.KIND:
            entries[info.model] = with_servers(entries[info.model], await stored_bytes(cluster, stored, upstream.FILE))
        elif models is None:
            origin = await origin_of_version(cluster, stored)
            source = info.source or origin.source
            if source.startswith((PREFIX, "models:")) or (source.startswith("runs:") and info.runtime == "mlflow"):
                env = await stored_variables(cluster, stored)
                entries[info.model] = replace(entries[info.model], path=source, env=env, **asdict(origin.choices))
        if entries[info.model].path and stored.access and stored.other_authors != []:
            entries[info.model] = await with_needs(cluster, entry_with(stored.settings, "", ""), stored)
            omitted.append(f"model {info.model}: its path, or another user's code would get your {stored.access}")
        elif entries[info.model].path:
            secrets, ports = list(stored.access.secrets), list(stored.access.ports)
            env_file = f"{info.model}.env" if stored.access.env_file else ""  # or `apply` would drop its values
            entries[info.model] = replace(entries[info.model], secrets=secrets, network=ports, env_file=env_file)
        if info.source not in ("", entries[info.model].path):
            omitted.append(f"model {info.model}: its source, {one_line(info.source)}")
        if await has_unpromised_replicas(cluster, stored):
            omitted.append(f"model {info.model}: its replicas; in another cluster, they need `workers = N`")
        if stored.settings.version == 1:
            at_first_version.add(info.model)
        may_see = False
        with suppress(PermissionDenied):  # a comment says so
            entries[info.model], may_see = replace(entries[info.model], track=await _tracking(cluster, stored)), True
        owners[f"model {info.model}"] = stored.owner
        omitted += omissions.of_model(stored, rollouts.get(info.model), may_see_tracking=may_see)
    tracking = dict[str, Tracking | None]()
    for name, application in applications.items():
        with suppress(PermissionDenied):  # a comment says so
            tracking[name] = await _tracking(cluster, application)
        omitted += omissions.of_application(application, may_see_tracking=name in tracking)
    streams = await cluster.streams()
    owners |= {f"application {name}": one.owner for name, one in applications.items()}
    omitted += omissions.of_streams(streams)
    locations, schedules = await compat.locations_and_schedules(cluster)
    owners |= {f"schedule {info.name}": info.owner for info in schedules.schedules}
    omitted += omissions.of_schedules(schedules.schedules)
    if omitted or (owners and {*owners.values()} != {await _own_name(cluster)}):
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
        broken = _take_out(whole, lambda one: bool(one.awaited or {v.model for v in one.variants()} - {*entries}))
        for schedule in schedules.schedules:
            named = application_named(schedule.dataset.model, deployed, whole.applications)
            if named not in whole.applications and schedule.dataset.model not in entries:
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


async def _own_name(cluster: Cluster) -> str:
    return (await cluster._call(APPLICATIONS, ListApplications())).asker


async def _tracking(cluster: Cluster, stored: StoredModel | Application) -> Tracking | None:
    """Raises PermissionDenied."""
    if isinstance(stored, Application):
        return (await cluster.accuracy(APPLICATION_PREFIX + stored.name)).tracking if stored.tracked else None
    if not compat.may_be_tracked(stored):
        return None
    return (await cluster._call(ACCURACY, GetAccuracy(stored.settings.model))).tracking


async def _fetch_model(cluster: Cluster, stored: StoredModel, folder: Path) -> None:
    for file in stored.files:
        target = folder / check_file_name(file.path)
        target.parent.mkdir(parents=True, exist_ok=True)
        await cluster.get(file.name, target, version=file.version)


async def steps_to(
    cluster: Cluster, path: Path, *, prune: bool, keep_owner: bool, told: Callable[[str], None]
) -> list[Step]:
    """The steps that make the cluster match the file at `path`, in order."""
    try:
        file = cluster_file.read(await asyncio.to_thread(path.read_bytes))
    except InvalidArgument as error:
        raise InvalidArgument(f"{path}: {error}") from None
    deployed = {info.model: info.state for info in await cluster.models()}
    listed = await cluster.applications()
    there = {one.name: one for one in listed if not one.trial}
    rollouts = {one.name for one in listed if one.trial}
    named = {variant.model for one in file.applications.values() for variant in one.variants()}
    if keep_owner:
        await cluster._check_upgraded(7, "keeping a model's owner")
    steps: list[Step] = []
    for name, entry in file.models.items():
        stored = await cluster._call(STORED_MODEL, ByVersion(name)) if name in deployed else None
        has_failed = deployed.get(name) == "failed"
        changes = await model_steps(
            cluster,
            name,
            entry,
            path.parent,
            stored,
            has_failed=has_failed,
            in_rollout=name in rollouts,
            keep_owner=keep_owner,
            told=told,
        )
        tracking = await _tracking_step(cluster, name, entry.track, stored)
        # A rule on accuracy needs the tracking, which needs the model.
        steps += filter(None, (tracking, *changes) if stored is not None and entry.rule else (*changes, tracking))
    renewed = {step.change.name for step in steps if step.change.kind == "model"}
    for name, application in file.applications.items():
        before = cluster_file.application_fields(there[name]) if name in there else {}
        what = differences(before, cluster_file.application_fields(application))
        if what or name not in there:
            _check_models(application, there.get(name), {*deployed, *file.models})
            for variant in application.variants():
                if variant.version and variant.model not in renewed:
                    await cluster.model_settings(variant.model, variant.version)  # raises NotFound
            change = Change("change" if name in there else "add", "application", name, what)
            steps.append(Step(change, partial(cluster.put_application, application, missing_models=True)))
        if step := await _tracking_step(cluster, APPLICATION_PREFIX + name, file.tracking.get(name), there.get(name)):
            steps.append(step)
    streams, stream_steps = await _stream_steps(cluster, file, {*deployed, *there}, prune=prune)
    scheduled, schedule_steps = await dataset_steps(cluster, file, deployed, there, prune=prune)
    steps += stream_steps + schedule_steps
    if prune:
        streamed = {one.model for one in streams}
        named |= streamed | scheduled
        used = streamed | {application_named(name, {*deployed, *file.models}, there) for name in scheduled}
        me = await _own_name(cluster)
        for name in sorted(there.keys() - file.applications.keys()):
            if there[name].owner == me and name not in used:
                steps.append(Step(Change("remove", "application", name), partial(cluster.remove_application, name)))
            else:
                named |= {variant.model for variant in there[name].variants()}
        for name in sorted(deployed.keys() - file.models.keys() - named):
            if (stored := await cluster._call(STORED_MODEL, ByVersion(name))).owner == me:
                what = removals.deleted_in_words(removals.removal_of(stored))
                undeploy = partial(cluster.undeploy, name, if_unused=True)  # somebody may use it by then
                steps.append(Step(Change("remove", "model", name, what), undeploy))
    return steps


async def _tracking_step(
    cluster: Cluster, name: str, wanted: Tracking | None, stored: StoredModel | Application | None
) -> Step | None:
    before = await _tracking(cluster, stored) if wanted is not None and stored is not None else None
    if wanted is None or wanted == before:
        return None
    if before is not None and before.task != wanted.task:
        raise InvalidArgument(f"{name} is tracked as {before.task}: first delete that with `idunno track {name} off`")
    await cluster._check_upgraded(7 if name.startswith(APPLICATION_PREFIX) else 6, "tracking")
    what = differences(cluster_file.given_fields(before) if before else {}, cluster_file.given_fields(wanted))
    change = Change("change" if before else "add", "tracking", name, what)
    return Step(change, partial(cluster._change_routes, TRACK, Track(name, wanted)))


async def _stream_steps(
    cluster: Cluster, file: ClusterFile, served: set[str], *, prune: bool
) -> tuple[list[StreamSpec], list[Step]]:
    """The streams that there will be, and the steps to them. `served`: the models and
    applications that exist."""
    listed = await cluster._call(STREAMS, Empty())
    there = {one.name: one.spec for one in listed.streams}
    removed = [name for name in listed.own if prune and name not in file.streams]
    after = [spec for name, spec in (there | file.streams).items() if name not in removed]
    # Removals come first, since a renamed stream may keep its group.
    steps = [Step(Change("remove", "stream", name), partial(cluster.remove_stream, name)) for name in removed]
    for name, spec in file.streams.items():
        if spec == there.get(name):
            continue
        if spec.model not in {*served, *file.models, *file.applications}:
            raise NotFound(f"stream {name} uses {spec.model}, which is neither deployed nor in the file")
        check_beside(spec, after)
        before = cluster_file.stream_fields(there[name]) if name in there else {}
        what = differences(before, cluster_file.stream_fields(spec))
        add = partial(cluster.add_stream, **msgspec.structs.asdict(spec), wait=False)
        steps.append(Step(Change("change" if name in there else "add", "stream", name, what), add))
    return after, steps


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


def _check_models(application: Application, before: Application | None, models: set[str]) -> None:
    """Raises NotFound for a model that is new to the application, and does not exist."""
    known = models | {variant.model for variant in (before.variants() if before is not None else ())}
    for variant in application.variants():
        if variant.model not in known:
            raise NotFound(
                f"application {application.name} uses {variant.model}, which is neither deployed nor in the file"
            )


def _as_deployed(folder: Path, stored: StoredModel, runtime: str, start: Path) -> tuple[str, str]:
    """The path from `start` and the entry point by which the fetched files are this model again. It
    was deployed as a folder, or as one of its files."""
    entry, api = entry_of(folder, kind(runtime))
    for path in (folder, entry, *(folder / file.path for file in stored.files[:1])):
        for named in dict.fromkeys(("", api)):
            with suppress(InvalidArgument):  # try the next candidate
                if is_stored(find_project(path, named, Choices(), ProjectOptions()), stored):
                    return os.path.relpath(path, start), named
    return os.path.relpath(folder, start), api
