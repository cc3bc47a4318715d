"""The problems of dataset runs that have succeeded, but whose results may be wrong."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.text import sentence
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.features.schedules.api import ScheduleInfo
from idunno.jobs.datasets.spec import NOTES_SHOWN, DatasetNote, DatasetReport, DatasetSpec
from idunno.wire.calls import Actor, Role

LISTED_MS: Final = 3 * 86_400_000
"""How long a run is listed, unless another follows: over a weekend."""
JOBS_SEARCHED: Final = 1_000


def dataset_warnings(
    ledger: Ledger, schedules: Sequence[ScheduleInfo], actor: Actor | None, now_ms: int
) -> list[Attention]:
    """Of each output's last successful run: one entry for each schedule, or else model."""
    active = {schedule.name: schedule.job for schedule in schedules if schedule.state != "paused"}
    last_runs = {
        job.dataset.output: (job, job.dataset)
        for job in map(ledger.find, (*active.values(), *ledger.newest(JOBS_SEARCHED)))
        if job and job.dataset and job.state == "success" and now_ms - job.finished_ms < LISTED_MS
        if job.dataset.plan or not msgspec.json.decode(job.dataset.spec, type=DatasetSpec).dry_run
    }
    entries = []
    for job, run in last_runs.values():
        warnings = [
            note for note in msgspec.json.decode(run.report or b"{}", type=DatasetReport).notes if note.is_warning
        ]
        if warnings and (not run.schedule or run.schedule in active):
            entries.append(_entry(job, run.schedule, warnings, actor))
    return list({entry.key: entry for entry in entries}.values())


def _entry(job: JobRecord, schedule: str, warnings: Sequence[DatasetNote], actor: Actor | None) -> Attention:
    """Notes name and quote files, so only those who may read the job's report get them."""
    why = f"Its results may be wrong: {job.client} and admins can see why."
    if actor is not None and actor.may(Role.USER if actor.name == job.client else Role.ADMIN):
        why = " ".join(sentence(str(note)) for note in warnings[:NOTES_SHOWN])
    return Attention(
        "soon",
        f"A run of schedule {schedule} has warnings" if schedule else f"A dataset run of {job.model} has warnings",
        why,
        f"idunno results {job.job}",
        model="" if schedule else job.model,
        since=job.finished_ms / 1000,
        schedule=schedule,
        kind="dataset",
    )
