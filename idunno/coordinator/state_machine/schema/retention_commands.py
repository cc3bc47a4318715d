"""The retention of jobs, from state machine version 7 on. The rules of commands.py apply."""

from __future__ import annotations

from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema.records import Record

KEPT_MS_MAX: Final = 100 * 365 * 86_400_000


class RetainJobs(Record, frozen=True, tag="retain-jobs"):
    """How long the jobs that are submitted from now on are kept after their end."""

    kept_ms: int


class RetainJob(Record, frozen=True, tag="retain-job"):
    job: str
    kept_ms: int


def checked_retention(kept_ms: int) -> int:
    """Raises InvalidArgument."""
    if not 0 < kept_ms <= KEPT_MS_MAX:
        raise InvalidArgument(f"a job cannot be kept for {kept_ms} ms: give more than 0, and at most 100 years")
    return kept_ms
