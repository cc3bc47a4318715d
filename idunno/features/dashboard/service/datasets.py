"""Dataset runs and schedules, for the dashboard and /metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from itertools import islice
from typing import Final

import msgspec

from idunno.base.ids import Index
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import Effect, JobChanged, TaskCompleted
from idunno.coordinator.state_machine.schema.records import DatasetRun, JobRecord
from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.features.dashboard.core.snapshot import DatasetRow, ScheduleRow
from idunno.features.schedules.api import ScheduleInfo
from idunno.jobs.datasets.spec import NOTES_SHOWN, DatasetReport, FailedFile
from idunno.scheduler.state.views import dataset_info

RUNS_MAX: Final = 50
"""The limit on the newest runs, and on the oldest unfinished ones."""
JOBS_SEARCHED: Final = 1_000
FAILED_FILES_SHOWN: Final = 5


def shown_runs(ledger: Ledger, schedules: Sequence[ScheduleInfo]) -> list[JobRecord]:
    """A schedule has only its last run here, or a frequent one would hide all others."""
    unfinished = (record for record in ledger.unfinished() if record.dataset)
    newest = map(ledger.job, reversed(ledger.newest(JOBS_SEARCHED)))
    unscheduled = (record for record in newest if record.dataset and not record.dataset.schedule)
    scheduled = (ledger.find(schedule.job) for schedule in schedules)
    records = (*islice(unfinished, RUNS_MAX), *islice(unscheduled, RUNS_MAX), *scheduled)
    return list({record.job: record for record in records if record and record.dataset}.values())


def dataset_row(run: DatasetRun) -> DatasetRow:
    report = _report_of(run)
    return DatasetRow(
        **msgspec.structs.asdict(dataset_info(run)),
        unchanged=report.unchanged,
        failed=report.failed,
        failed_files=[FailedFile(file.file, file.error[:300]) for file in report.failed_files[:FAILED_FILES_SHOWN]],
        notes=report.notes[:NOTES_SHOWN],
    )


def schedule_row(schedule: ScheduleInfo) -> ScheduleRow:
    return ScheduleRow(
        name=schedule.name,
        owner=schedule.owner,
        co_owners=schedule.co_owners,
        runs_as=schedule.runs_as,
        model=schedule.dataset.model,
        input=schedule.dataset.input,
        output=schedule.dataset.output,
        cron=schedule.cron,
        time_zone=schedule.time_zone,
        state=schedule.state,
        reason=schedule.reason,
        next_run=seconds_of(schedule.next_run),
        last_run=seconds_of(schedule.last_run),
        last_state=schedule.last_state,
        last_error=schedule.last_error,
    )


def seconds_of(time: str | None) -> float | None:
    return datetime.fromisoformat(time).timestamp() if time else None


class DatasetCounters:
    """What the whole cluster has done from `since_ms` on: a node that starts applies old entries
    again. Dry runs do not count."""

    def __init__(self, machine: ClusterStateMachine, since_ms: int) -> None:
        self._machine = machine
        self._since_ms = since_ms
        self.runs = Counter[str]()  # all by state
        self.files = Counter[str]()
        self.splits = Counter[str]()
        self.rows = Counter[str]()

    def follow(self, index: Index, effect: Effect) -> None:
        assert isinstance(effect, TaskCompleted | JobChanged)
        ledger = self._machine.ledger
        record = ledger.find(effect.job)
        if record is None or record.dataset is None or self._machine.now_ms < self._since_ms:
            return
        if isinstance(effect, TaskCompleted):
            self.splits["success"] += 1
            self.rows.update(success=effect.queries - effect.errors, failed=effect.errors)
            return
        commit = record.queries - 1
        if effect.task is not None and 0 <= effect.task < commit:
            self.splits["failed"] += ledger.task(record.job, effect.task).state == "failed"
        if record.finished_ms and not dataset_info(record.dataset).dry_run:
            report = _report_of(record.dataset)
            # Until the commit, the report says what the run would score.
            is_committed = commit >= 0 and ledger.task(record.job, commit).state == "success"
            scored = report.scored if is_committed else record.dataset.files_done
            self.runs[record.state] += 1
            self.files.update(success=scored, failed=report.failed, unchanged=report.unchanged)


def _report_of(run: DatasetRun) -> DatasetReport:
    return msgspec.json.decode(run.report or b"{}", type=DatasetReport)
