"""The leader's part: starts the runs of schedules, and records how they end.

A run has three steps, and a new leader goes on after any of them:

1. *Claim*: store its job's id. This covers all due times so far, so missed ones are made up once.
2. *Submit* the job, which is idempotent by that id.
3. *Record* its end. Only then can another run be claimed."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, IdunnoError
from idunno.coordinator.owners import transfer_files
from idunno.coordinator.read_rounds import TRANSIENT_ERRORS
from idunno.coordinator.state_machine.schema.commands import ExpireJob
from idunno.features.datasets.service import DatasetService
from idunno.features.schedules.service import views
from idunno.features.schedules.service.records import Outcome, Schedule, ScheduleRecords
from idunno.jobs.datasets.manifest import is_output_name
from idunno.jobs.urls import SDFS
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Actor, Role

log = logging.getLogger("idunno.node")

CALL_S: Final = 10.0
SUBMIT_MS: Final = 600_000
"""How long a run tries to start, if its errors may pass."""
JOBS_KEPT: Final = 30
"""Of each schedule. One that fires every minute would otherwise take almost half of the ledger."""
JOB_FILES_MAX: Final = 1_000
"""Removed with a job. Any others are removed later, as orphans."""


class Launcher:
    """Starts the runs of schedules, and records their outcomes. All methods raise IdunnoError."""

    def __init__(self, node: NodeContext, records: ScheduleRecords, datasets: DatasetService) -> None:
        self._actor = Actor(node.id, Role.NODE)
        self._node = node
        self._records = records
        self._datasets = datasets
        self._writing = asyncio.Lock()

    def has_work(self, schedule: Schedule) -> bool:
        """Whether a step can be taken now."""
        if schedule.runs.claimed:
            job = views.job_of(self._node.machine, schedule, schedule.runs.claimed)
            return job is None or bool(job.finished_ms)
        due_ms = views.due_ms(self._node.machine, schedule)
        return (
            due_ms is not None and due_ms <= self._node.now_ms() and not views.writer_of(self._node.machine, schedule)
        )

    async def advance(self, name: str) -> None:
        """Take the schedule's next step, if there is one."""
        async with self._writing:
            schedule = await self._read(name)
            if not self.has_work(schedule):
                return
            if (outcome := views.outcome_of(self._node.machine, schedule)) is not None:
                await self._record(schedule, outcome)
                return
            if not schedule.runs.claimed:
                schedule = await self._claim(schedule, _next_job(schedule))
            await self._submit(schedule)

    async def run_now(self, name: str, job: str, admit: Callable[[Schedule], Awaitable[None]]) -> IdunnoError | None:
        """`admit` is the last step before a new run, and raises unless the caller may start it.
        Returns why an admitted run could not start."""
        async with self._writing:
            schedule = await self._read(name)
            if (outcome := views.outcome_of(self._node.machine, schedule)) is not None:
                await self._record(schedule, outcome)
                schedule = await self._read(name)
            if views.job_of(self._node.machine, schedule, job) is not None:  # a retry
                return None
            if schedule.runs.claimed != job:
                if self._node.machine.ledger.find(job) is not None:
                    raise Conflict(f"job {job} exists already: a new run needs a new id")
                self._check_not_paused(schedule)
                if other := schedule.runs.claimed or views.writer_of(self._node.machine, schedule):
                    raise Conflict(
                        f"job {other} is still writing the output of schedule {name}: wait for it, or "
                        f"`idunno cancel {other}`"
                    )
                await admit(schedule)
                schedule = await self._claim(schedule, job)
            return await self._submit(schedule)

    async def remove_orphans(self) -> None:
        async with self._writing:
            await self._records.remove_orphans()

    async def _read(self, name: str) -> Schedule:
        await self._node.cluster.read(CALL_S)
        return await self._records.get(name)

    def _check_not_paused(self, schedule: Schedule) -> None:
        if reason := views.why_paused(self._node.machine, schedule.settings):
            raise Conflict(f"schedule {schedule.name} is paused, because {reason}")

    async def _claim(self, schedule: Schedule, job: str) -> Schedule:
        # A new leader's time may be a little behind that of the last claim.
        after_ms = max(self._node.now_ms(), schedule.runs.after_ms)
        await self._records.put_runs(schedule.name, replace(schedule.runs, claimed=job, after_ms=after_ms))
        schedule = await self._read(schedule.name)
        if schedule.runs.claimed != job:
            raise Conflict(f"schedule {schedule.name} has changed meanwhile: see `idunno schedule ls`")
        return schedule

    async def _submit(self, schedule: Schedule) -> IdunnoError | None:
        """Returns why the run cannot start, after recording it as failed."""
        settings, job = schedule.settings, schedule.runs.claimed
        refusal = None
        try:
            self._check_not_paused(schedule)
            actor = views.actor_of(self._node.machine, settings)
            await self._take_results(schedule)
            await self._datasets.start(actor, job, settings.spec.dataset, schedule=schedule.name, timeout_s=CALL_S)
        except IdunnoError as error:
            if isinstance(error, TRANSIENT_ERRORS) and self._node.now_ms() < schedule.runs.after_ms + SUBMIT_MS:
                raise
            refusal = error
        await self._node.cluster.read(CALL_S)
        if views.job_of(self._node.machine, schedule, job) is not None:
            log.info("scheduled run started", extra={"schedule": schedule.name, "job": job})
            return None
        if refusal is None:  # it had run already, and how it ended is unknown
            await self._record(schedule, Outcome("", "cancelled", f"job {job} was forgotten", self._node.now_ms()))
        else:
            await self._record(schedule, Outcome("", "failed", f"it could not start: {refusal}", self._node.now_ms()))
        return refusal

    async def _take_results(self, schedule: Schedule) -> None:
        """A run can replace only its own user's files in SDFS. They move between two runs, because
        one may be in progress when the schedule changes hands."""
        settings = schedule.settings
        output = settings.spec.dataset.output
        for user in settings.earlier_writers if output.startswith(SDFS) else ():
            await transfer_files(
                self._node.cluster, self._actor, output.removeprefix(SDFS), user, settings.runs_as, is_output_name
            )

    async def _record(self, schedule: Schedule, outcome: Outcome) -> None:
        runs = views.ended(schedule.runs, outcome)
        for job in runs.jobs[:-JOBS_KEPT]:
            if views.job_of(self._node.machine, schedule, job) is not None:
                expire = ExpireJob(job, JOB_FILES_MAX, self._node.now_ms())
                await self._node.cluster.propose(expire, actor=self._actor, timeout_s=CALL_S)
        await self._records.put_runs(schedule.name, replace(runs, jobs=runs.jobs[-JOBS_KEPT:]))
        # Without the error, which may quote a user's data.
        log.info("scheduled run ended", extra={"schedule": schedule.name, "job": outcome.job, "state": outcome.state})


def _next_job(schedule: Schedule) -> str:
    """The same on every leader that has read these records."""
    key = f"{schedule.settings.cluster} {schedule.name} {schedule.settings.created_ms} {schedule.runs.serial}"
    return hashlib.sha256(key.encode()).hexdigest()[:32]
