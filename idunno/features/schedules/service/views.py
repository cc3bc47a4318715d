"""What follows from a schedule's records and the state machine."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.base.times import iso_time
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.ownership import unaccepted_owners
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.coordinator.state_machine.schema.team_commands import SCHEDULE
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.schedules.core.cron import next_due_ms
from idunno.features.schedules.service.records import Outcome, Runs, Schedule, Settings
from idunno.jobs.datasets.spec import NOTES_SHOWN, DatasetReport
from idunno.wire.calls import Actor, Role

ERROR_MAX: Final = 400
"""The characters kept of an error, so that the state of the runs stays a small file."""


def why_paused(machine: ClusterStateMachine, settings: Settings) -> str:
    """Why the cluster does not run the schedule; "" if it does."""
    spec = settings.spec
    resume = f"`idunno schedule resume {spec.name}`"
    if settings.cluster != machine.roster.cluster:
        return f"the cluster was restored or recovered: if the old one runs it no more, {resume}"
    with suppress(NotFound):  # the run fails, and says so
        if others := ", ".join(unaccepted_owners(machine, spec.dataset.model, settings.model_owners, in_job=True)):
            return f"{spec.dataset.model} now has code of {others}: if it may read the input, {resume}"
    try:
        next_due_ms(spec.cron, spec.time_zone, settings.after_ms)
    except InvalidArgument as error:  # this node's list of time zones is older
        return str(error)
    return ""


def due_ms(machine: ClusterStateMachine, schedule: Schedule) -> int | None:
    """The first due time that no run has covered, which may have passed. None: it is paused."""
    settings = schedule.settings
    if settings.paused or why_paused(machine, settings):
        return None
    return next_due_ms(settings.spec.cron, settings.spec.time_zone, max(settings.after_ms, schedule.runs.after_ms))


def actor_of(machine: ClusterStateMachine, settings: Settings) -> Actor:
    """Whom it runs as, with the present role. Raises PermissionDenied."""
    actor, name = present_actor(machine.roster, settings.runs_as), settings.spec.name
    if not actor.may(Role.USER):
        raise PermissionDenied(
            f"schedule {name} runs as {actor.name}, who may no longer start jobs: `idunno schedule accept {name}` "
            "runs it as you"
        )
    return actor


def job_of(machine: ClusterStateMachine, schedule: Schedule, job: str) -> JobRecord | None:
    """The job, if this schedule has started it. Clients choose ids, so an id proves nothing."""
    record = machine.ledger.find(job)
    if record is None or record.dataset is None:
        return None
    is_known = record.client == schedule.settings.runs_as or job in (schedule.runs.claimed, *schedule.runs.jobs)
    return record if is_known and record.dataset.schedule == schedule.name else None


def outcome_of(machine: ClusterStateMachine, schedule: Schedule) -> Outcome | None:
    """Of the claimed run, if its job has ended."""
    record = job_of(machine, schedule, schedule.runs.claimed)
    if record is None or not record.finished_ms:
        return None
    return Outcome(record.job, record.state, record.reason, record.finished_ms)


def ended(runs: Runs, outcome: Outcome) -> Runs:
    return replace(
        runs,
        claimed="",
        last=replace(outcome, error=outcome.error[:ERROR_MAX]),
        success_ms=outcome.ended_ms if outcome.state == "success" else runs.success_ms,
        jobs=(*runs.jobs, outcome.job) if outcome.job else runs.jobs,
    )


def writer_of(machine: ClusterStateMachine, schedule: Schedule) -> str:
    """The job that writes the schedule's output now, whoever has started it; "" if none does."""
    output = schedule.settings.spec.dataset.output
    return next((job.job for job in machine.ledger.unfinished() if job.dataset and job.dataset.output == output), "")


def info_of(machine: ClusterStateMachine, schedule: Schedule, viewer: Actor | None = None) -> ScheduleInfo:
    """The schedule's state. For a `viewer` it has what they may see of the last report."""
    settings, runs = schedule.settings, schedule.runs
    if (outcome := outcome_of(machine, schedule)) is not None:  # the leader is about to record it
        runs = ended(runs, outcome)
    next_ms = due_ms(machine, schedule)
    last = runs.last or Outcome("", "", "", 0)
    info = ScheduleInfo(
        **asdict(settings.spec),
        owner=settings.owner,
        co_owners=machine.shares.co_owners(SCHEDULE, schedule.name, settings.owner),
        runs_as=settings.runs_as,
        state="paused" if next_ms is None else "running" if runs.claimed else "idle",
        reason="" if settings.paused else why_paused(machine, settings),
        next_run=iso_time(next_ms) if next_ms else None,
        job=runs.claimed or last.job,
        last_run=iso_time(last.ended_ms) if last.ended_ms else None,
        last_state=last.state,
        last_error=last.error,
        last_success=iso_time(runs.success_ms) if runs.success_ms else None,
    )
    if viewer is None or (job := job_of(machine, schedule, last.job)) is None or job.dataset is None:
        return info
    report = msgspec.json.decode(job.dataset.report or b"{}", type=DatasetReport)
    may_read = viewer.may(Role.USER if viewer.name == job.client else Role.ADMIN)
    errors = report.row_errors or job.dataset.row_errors  # a run that never committed has only the latter
    return replace(info, last_row_errors=errors, last_notes=report.notes[:NOTES_SHOWN] if may_read else [])
