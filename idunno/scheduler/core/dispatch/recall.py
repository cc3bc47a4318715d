# What a new scheduler learns from the ledger about failing
# workers.
from __future__ import annotations

from typing import Final

from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.scheduler.core.dispatch.health import PAUSE_MAX_MS, Health, failed_at

TASKS_OF_JOB: Final = 64
"""How many tasks before and after the first ready one are judged. A hundred in all show which
workers fail."""
TASKS_MAX: Final = 2_000
"""The limit for all jobs together: about 2 ms."""


class Recall:
    def __init__(self, health: Health) -> None:
        self._health, self._left = health, TASKS_MAX

    def job(self, ledger: Ledger, record: JobRecord, now_ms: int) -> None:
        """Judge again the last tasks of a running job from an older term, by what the ledger says
        of them.

        The ledger does not say when they failed. So a worker that is excluded may try the next
        task at once.
        """
        long_ago_ms, at = now_ms - PAUSE_MAX_MS, ledger.next_ready(record.job)
        numbers = range(max(0, at - TASKS_OF_JOB), min(at + TASKS_OF_JOB, ledger.task_numbers(record.job)))
        for number in numbers[: self._left]:
            self._left -= 1
            task, key = ledger.task(record.job, number), (record.job, number)
            failed_on = failed_at(task.attempts)
            if failed_on:
                error = task.attempts[-1].error
                self._health.judge(record.model, key, failed_on, None, error, long_ago_ms)
            if task.node is not None:
                self._health.judge(record.model, key, failed_on, task.node, "", long_ago_ms)
