"""The retention of jobs, from state machine version 7 on. The rules of commands.py apply."""

from __future__ import annotations

from idunno.coordinator.state_machine.schema.records import Record


class RetainJobs(Record, frozen=True, tag="retain-jobs"):
    """How long the jobs that are submitted from now on are kept after their end."""

    kept_ms: int


class RetainJob(Record, frozen=True, tag="retain-job"):
    job: str
    kept_ms: int
