"""Client methods for schedules, which run a dataset job at set times."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, TypedDict, Unpack

from msgspec.structs import replace

from idunno.base.errors import Incompatible
from idunno.client.connection.base import Base, log, new_request
from idunno.client.jobs.targets import job_target
from idunno.features.datasets.client import check_supported, spec_of
from idunno.features.schedules.api import (
    ACCEPT_SCHEDULE,
    ADD_SCHEDULE,
    PAUSE_SCHEDULE,
    REMOVE_SCHEDULE,
    RESUME_SCHEDULE,
    RUN_SCHEDULE,
    SCHEDULES,
    AddSchedule,
    ByName,
    RunSchedule,
    ScheduleInfo,
    ScheduleSpec,
)
from idunno.features.schedules.core.cron import step_note
from idunno.scheduler.api.calls import GET_JOB, GetJob, JobInfo
from idunno.wire.calls import Empty


class DatasetOptions(TypedDict, total=False):
    """The arguments of `infer` that apply to a dataset job."""

    batch_size: int
    keep: str | Sequence[str]
    keep_all: bool
    drop: str | Sequence[str]
    column: str
    names: Sequence[str]
    params: Mapping[str, Any] | None
    retain: str | float | timedelta | None
    format: str
    escape_formulas: bool
    schema: Mapping[str, str] | None
    per_file: bool
    all: bool
    retry_errors: bool
    dry_run: bool
    delete: bool | None
    share_results: bool
    max_errors: int | str | None
    include: str | Sequence[str]
    exclude: str | Sequence[str]
    where: str | Sequence[str]
    keep_history: bool
    check_paths: bool


class Schedules(Base):
    async def add_schedule(
        self,
        /,
        name: str,
        model: str,
        data: str,
        *,
        output: str,
        cron: str,
        time_zone: str = "UTC",
        **options: Unpack[DatasetOptions],
    ) -> ScheduleInfo:
        """Create or update a schedule, which runs a dataset job as you from then on.

        `cron` has five fields, or is a name such as "@daily". `data`, `output` and `options`
        are those of `infer`. An updated schedule keeps its owner, and stays paused if it is.
        Raises InvalidArgument, NotFound, PermissionDenied, Conflict.

        >>> await cluster.add_schedule("day", "iris", "sdfs:in/", output="sdfs:out/", cron="@daily")
        """
        spec = ScheduleSpec(name=name, dataset=spec_of(model, data, output, **options), cron=cron, time_zone=time_zone)
        spec = continuing(spec, await self.schedules())
        try:
            return await put_schedule(self, spec)
        except Incompatible:
            target, run = await job_target(self, model, self._deadline()), spec.dataset
            drop = await target.supported_drop(run.keep, run.dropped)
            return await put_schedule(self, replace(spec, dataset=replace(run, drop=drop)))

    async def schedules(self) -> list[ScheduleInfo]:
        """List your schedules with their last and next runs. Admins see all.

        >>> {row.name: row.next_run for row in await cluster.schedules()}
        """
        return (await self._call(SCHEDULES, Empty())).schedules

    async def run_schedule(self, name: str) -> JobInfo:
        """Start a run of a schedule now, without waiting for its end.

        Raises NotFound, Conflict (a run is in progress, or the cluster has paused it).

        >>> started = await cluster.run_schedule("nightly")
        >>> await cluster.wait(started.job)
        """
        job = new_request()
        await self._call(RUN_SCHEDULE, RunSchedule(name, job))
        return await self._call(GET_JOB, GetJob(job))

    async def pause_schedule(self, name: str) -> ScheduleInfo:
        """Start no runs until `resume_schedule`. A run in progress goes on. Raises NotFound.

        >>> await cluster.pause_schedule("nightly")
        """
        return await self._call(PAUSE_SCHEDULE, ByName(name))

    async def resume_schedule(self, name: str) -> ScheduleInfo:
        """Continue a schedule that a user or the cluster has paused.

        This also lets the model of its present owner see the input. Raises NotFound.

        >>> (await cluster.resume_schedule("nightly")).next_run
        """
        return await self._call(RESUME_SCHEDULE, ByName(name))

    async def accept_schedule(self, name: str) -> ScheduleInfo:
        """Let a schedule that was transferred to you, or shared, run as you from now on.

        You need its locations. Raises NotFound, PermissionDenied.

        >>> (await cluster.accept_schedule("nightly")).runs_as
        """
        return await self._call(ACCEPT_SCHEDULE, ByName(name))

    async def remove_schedule(self, name: str) -> None:
        """Remove a schedule. Its output stays, and a run in progress goes on. Raises NotFound.

        >>> await cluster.remove_schedule("nightly")
        """
        await self._call(REMOVE_SCHEDULE, ByName(name))


def continuing(spec: ScheduleSpec, stored: Sequence[ScheduleSpec]) -> ScheduleSpec:
    """A schedule of 0.8.0 or earlier hides its kept columns and deletes results without an option
    for either. Each stays when the same job is declared again, until its options change."""
    new, old = spec.dataset, next((one.dataset for one in stored if one.name == spec.name), None)
    if old is None or (old.model, old.input, old.output) != (new.model, new.input, new.output):
        return spec
    if old.drop is None and set(new.keep) == set(old.keep) and set(new.dropped) in (set(), set(new.keep)):
        new = replace(new, drop=None)
    if old.has_old_deletion and new.delete:
        new = replace(new, refuses_deletion=None)
    return replace(spec, dataset=new)


async def put_schedule(client: Base, spec: ScheduleSpec) -> ScheduleInfo:
    await check_supported(client, spec.dataset)
    info = await client._call(ADD_SCHEDULE, AddSchedule(spec))
    if note := step_note(spec.cron):
        log.warning("schedule %s: %s", spec.name, note)
    return info
