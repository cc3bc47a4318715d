"""The steps to the locations and schedules of a cluster file. None of them resumes a schedule."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import partial
from typing import TYPE_CHECKING

from idunno.base.errors import NotFound
from idunno.base.ids import application_named
from idunno.client.connection.base import log
from idunno.client.declarations.cluster_file import ClusterFile, location_fields, schedule_fields
from idunno.client.declarations.steps import Change, Step, differences
from idunno.features.locations.api import LOCATIONS, LocationList
from idunno.features.schedules.api import SCHEDULES, ScheduleList
from idunno.features.schedules.client import continuing, put_schedule
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.urls import contains
from idunno.wire.calls import Empty

if TYPE_CHECKING:
    from idunno.client.groups import Client


async def dataset_steps(
    cluster: Client, file: ClusterFile, deployed: Collection[str], applications: Collection[str], *, prune: bool
) -> tuple[set[str], list[Step]]:
    """The models and applications that schedules will use, and the steps."""
    if not (file.locations or file.schedules or prune):
        return set(), []
    locations, schedules = await cluster._call(LOCATIONS, Empty()), await cluster._call(SCHEDULES, Empty())
    removed = [name for name in schedules.own if prune and name not in file.schedules]
    specs = {info.name: info.spec for info in schedules.schedules} | file.schedules
    runs = [spec.dataset for name, spec in specs.items() if name not in removed]
    steps = list(_location_steps(cluster, file, locations))
    # Removals come first, since a renamed schedule may keep its output.
    steps += [Step(Change("remove", "schedule", name), partial(cluster.remove_schedule, name)) for name in removed]
    steps += _schedule_steps(cluster, file, schedules, {*deployed, *file.models}, {*applications, *file.applications})
    for url in locations.own:
        if prune and url not in file.locations:
            if any(_uses(run, url) for run in runs):
                log.warning("location %s stays, because a schedule uses it: `idunno location rm` removes it", url)
            else:
                steps.append(Step(Change("remove", "location", url), partial(cluster.remove_location, url)))
    return {run.model for run in runs}, steps


def _uses(run: DatasetSpec, url: str) -> bool:
    return contains(url, run.input) or contains(url, run.output)


def _location_steps(cluster: Client, file: ClusterFile, listed: LocationList) -> Iterator[Step]:
    there = {location.url: location_fields(location) for location in listed.locations}
    for url, location in file.locations.items():
        what = differences(there.get(url, {}), location_fields(location))
        if what or url not in there:
            change = Change("change" if url in there else "add", "location", url, what)
            yield Step(change, partial(cluster.add_location, url, write=location.write, users=location.users))


def _schedule_steps(
    cluster: Client, file: ClusterFile, listed: ScheduleList, models: set[str], applications: set[str]
) -> Iterator[Step]:
    there = {info.name: schedule_fields(info) for info in listed.schedules}
    for info in listed.schedules:
        if info.name in file.schedules and info.state == "paused":
            if info.reason and file.schedules[info.name].dataset.model != info.dataset.model:
                log.warning("schedule %s gets another model, which may end its pause: %s", info.name, info.reason)
            else:
                step = info.reason or f"`idunno schedule resume {info.name}` continues it"
                log.warning("schedule %s stays paused: %s", info.name, step)
    for name, declared in file.schedules.items():
        spec = continuing(declared, listed.schedules)
        if what := differences(there.get(name, {}), schedule_fields(spec)):
            application = application_named(spec.dataset.model, models, applications)
            if application not in applications and spec.dataset.model not in models:
                raise NotFound(f"schedule {name} uses {spec.dataset.model}, which is neither deployed nor in the file")
            change = Change("change" if name in there else "add", "schedule", name, what)
            yield Step(change, partial(put_schedule, cluster, spec))
