# Rebuilds the workers' health from the ledger for a new scheduler.
from __future__ import annotations

from typing import Final

from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.scheduler.core.dispatch.health import PAUSE_MAX_MS, Health, failed_at

TASKS_PER_JOB: Final = 64
"""How many tasks before and after the first ready one are replayed. A hundred in all show which
workers fail."""
TASKS_MAX: Final = 2_000
"""The limit for all jobs together: about 2 ms."""


class HealthReplay:
    def __init__(self, health: Health) -> None:
        self._health, self._budget = health, TASKS_MAX

    def replay_job(self, ledger: Ledger, record: JobRecord, now_ms: int) -> None:
        """Replay the recent attempts of a running job from an older term. The ledger does not
        record when they failed, so an excluded worker gets a probe task at once."""
        long_ago_ms, at = now_ms - PAUSE_MAX_MS, ledger.next_ready(record.job)
        numbers = range(max(0, at - TASKS_PER_JOB), min(at + TASKS_PER_JOB, ledger.task_numbers(record.job)))
        for number in numbers[: self._budget]:
            self._budget -= 1
            task, key = ledger.task(record.job, number), (record.job, number)
            failed_on = failed_at(task.attempts)
            if failed_on:
                error = task.attempts[-1].error
                self._health.record_attempt(record.model, key, failed_on, None, error, long_ago_ms)
            if task.node is not None:
                self._health.record_attempt(record.model, key, failed_on, task.node, "", long_ago_ms)
