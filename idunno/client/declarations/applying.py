# Compares a cluster file with the cluster, and lists the steps that make them match.
#
# Rule 1: the file is read and compared as a whole before anything is changed.
# Rule 2: models are added before the applications and streams that name them, and removed after
#         them. So a run that ends half-way leaves a cluster that works, and the next does the rest.
# Rule 3: what the file does not name stays. Pruning takes only what the caller owns.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX, application_named
from idunno.client.connection.base import log
from idunno.client.declarations import cluster_file
from idunno.client.declarations.cluster_file import ClusterFile
from idunno.client.declarations.configs import config_step, split_off_sleep, with_entry_values
from idunno.client.declarations.current import claimed_names, own_name, tracking_of
from idunno.client.declarations.datasets import dataset_steps
from idunno.client.declarations.models import model_steps
from idunno.client.declarations.steps import Change, Step, differences
from idunno.client.declarations.stops import stays_stopped, stop_steps
from idunno.client.deploy import removals
from idunno.features.accuracy.api import TRACK, Track, Tracking
from idunno.features.config.client import config_of
from idunno.features.discarded.client.settling import settle_files
from idunno.features.streams.api import STREAMS, StreamSpec
from idunno.features.streams.core.specs import check_beside
from idunno.features.volumes.client import volumes_of
from idunno.models.hosted.links import reached_from
from idunno.scheduler.api.applications import (
    STORED_MODEL,
    Application,
    ByVersion,
    StoredModel,
)
from idunno.scheduler.api.calls import ModelInfo
from idunno.wire.calls import Empty

if TYPE_CHECKING:
    from idunno.client.groups import Client


async def steps_to(
    cluster: Client, path: Path, *, prune: bool, keep_owner: bool, told: Callable[[str], None], yes: bool = False
) -> list[Step]:
    """The steps that make the cluster match the file at `path`, in order."""
    try:
        file = cluster_file.read(await asyncio.to_thread(path.read_bytes))
    except InvalidArgument as error:
        raise InvalidArgument(f"{path}: {error}") from None
    deployed = {info.model: info for info in await cluster.models()}
    listed = await cluster.applications()
    there = {one.name: one for one in listed if not one.trial}
    rollouts = {one.name for one in listed if one.trial}
    named = {variant.model for one in file.applications.values() for variant in one.variants()}
    steps: list[Step] = []
    for name, entry in file.models.items():
        stored = await cluster._call(STORED_MODEL, ByVersion(name)) if name in deployed else None
        has_failed = name in deployed and deployed[name].state == "failed"
        is_stopped = name in deployed and deployed[name].stopped
        changes = await model_steps(
            cluster,
            name,
            entry,
            path.parent,
            stored,
            has_failed=has_failed and not stays_stopped(entry, is_stopped),
            in_rollout=name in rollouts,
            keep_owner=keep_owner,
            yes=yes,
            told=told,
        )
        deploys = any(change.is_deploy for change in changes)
        around = await stop_steps(cluster, name, entry, changes, is_stopped=is_stopped)
        config, sleep = split_off_sleep(
            cluster, name, await with_entry_values(cluster, name, entry, path.parent), stored
        )
        steps = [*around.first, *steps]
        if step := await config_step(cluster, name, config, stored, precedes_deploy=deploys):
            steps.append(step)
        steps += around.before
        tracking = await _tracking_step(cluster, name, entry.track, stored)
        # A rule on accuracy needs the tracking, which needs the model.
        steps += filter(None, (tracking, *changes) if stored is not None and entry.rule else (*changes, tracking))
        steps += (*sleep, *around.after)
    # A name with only settings is not pruned, but nothing can call it.
    named |= file.models.keys()
    links = {name: entry.config.targets for name, entry in file.models.items() if entry.config is not None}
    served = {name: entry for name, entry in file.models.items() if entry.path or name in deployed}
    file = msgspec.structs.replace(file, models=served)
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
        me = await own_name(cluster)
        for name in sorted(there.keys() - file.applications.keys()):
            if there[name].owner == me and name not in used:
                steps.append(Step(Change("remove", "application", name), partial(cluster.remove_application, name)))
            else:
                named |= {variant.model for variant in there[name].variants()}
        named |= await _linked_names(cluster, links, deployed, named, me)
        steps += await _undeploy_steps(cluster, deployed, named, me)
    return steps


async def _linked_names(
    cluster: Client, declared: Mapping[str, list[str]], deployed: Mapping[str, ModelInfo], kept: set[str], me: str
) -> set[str]:
    """The names to which links will lead from the deployments that pruning leaves. `declared`: the
    targets of the names whose settings the file replaces."""
    targets = dict(declared)
    owners = {name: info.owner for name, info in deployed.items()} | await claimed_names(cluster, deployed)
    for name in owners.keys() - targets.keys():
        with suppress(PermissionDenied):  # another user's name without a version calls nothing
            targets[name] = (await config_of(cluster, name)).targets
    staying = kept | {name for name, owner in owners.items() if owner != me}
    return set(reached_from(staying, lambda name: targets.get(name, ())))


async def _undeploy_steps(cluster: Client, deployed: Mapping[str, ModelInfo], kept: set[str], me: str) -> list[Step]:
    """The steps that remove the caller's models and settings, except those of the `kept` names."""
    planned = []
    for name in sorted({name for name, info in deployed.items() if info.owner == me} - kept):
        stored = await cluster._call(STORED_MODEL, ByVersion(name))
        if stored.owner != me:
            continue
        settled = await settle_files(cluster, name)
        if await volumes_of(cluster, name):
            raise Conflict(
                f"{name} is not in the file, but has files in a volume, which `apply` never deletes: add the model to "
                f"the file, or run `idunno undeploy {name} --delete-volume`"
            )
        planned.append(removals.with_files(removals.removal_of(stored, await config_of(cluster, name)), settled))
    for name, owner in (await claimed_names(cluster, deployed)).items():
        if owner == me and name not in kept:
            planned.append(removals.of_settings(name))
    steps, pruned = [], {removal.model for removal in planned}
    for removal in planned:
        undeploy = partial(_prune, cluster, removal.model, pruned)
        steps.append(Step(Change("remove", "model", removal.model, removals.deleted_in_words(removal)), undeploy))
    return steps


async def _prune(cluster: Client, model: str, pruned: set[str]) -> None:
    """Raises Conflict if somebody uses the model by now. A link from a pruned name is no use."""
    removal = await cluster.undeploy(model, dry_run=True)
    removals.check_unused(msgspec.structs.replace(removal, links=sorted(set(removal.links) - pruned)))
    await cluster.undeploy(model, told=log.info)


async def _tracking_step(
    cluster: Client, name: str, wanted: Tracking | None, stored: StoredModel | Application | None
) -> Step | None:
    before = await tracking_of(cluster, stored) if wanted is not None and stored is not None else None
    if wanted is None or wanted == before:
        return None
    if before is not None and before.task != wanted.task:
        raise InvalidArgument(f"{name} is tracked as {before.task}: first delete that with `idunno track {name} off`")
    what = differences(cluster_file.given_fields(before) if before else {}, cluster_file.given_fields(wanted))
    change = Change("change" if before else "add", "tracking", name, what)
    return Step(change, partial(cluster._change_routes, TRACK, Track(name, wanted)))


async def _stream_steps(
    cluster: Client, file: ClusterFile, served: set[str], *, prune: bool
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


def _check_models(application: Application, before: Application | None, models: set[str]) -> None:
    """Raises NotFound for a model that is new to the application, and does not exist."""
    known = models | {variant.model for variant in (before.variants() if before is not None else ())}
    for variant in application.variants():
        if variant.model not in known:
            raise NotFound(
                f"application {application.name} uses {variant.model}, which is neither deployed nor in the file"
            )
