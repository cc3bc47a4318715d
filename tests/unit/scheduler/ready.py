# What a ledger would say is ready, set by hand.
from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable

from idunno.base.ids import NodeId
from idunno.scheduler.core.dispatch.queues import PLAN


class Readies:
    """queues.Ready of a test."""

    def __init__(self) -> None:
        self.tasks: dict[str, list[int]] = {}  # ready ones, rising; PLAN among them
        self.ended: dict[tuple[str, int], int] = {}  # attempts
        self.failed: dict[tuple[str, int], frozenset[NodeId]] = {}  # on which workers
        self.looks = 0
        self.sizes: dict[str, int] = {}  # of the models' files
        self.serving = 1  # the version of every model, for jobs that name none

    def set(self, job: str, tasks: Iterable[int]) -> None:
        self.tasks[job] = sorted(tasks)

    def over(self, job: str, task: int) -> None:
        """It is not ready any more."""
        if task in self.tasks.get(job, ()):
            self.tasks[job].remove(task)

    def again(self, job: str, task: int, attempts: int) -> None:
        self.ended[job, task] = attempts
        if task not in self.tasks[job]:
            insort(self.tasks[job], task)

    def attempts(self, job: str, task: int) -> int:
        self.looks += 1
        tasks = self.tasks.get(job, [])
        at = bisect_right(tasks, task) - 1
        return self.ended.get((job, task), 0) if at >= 0 and tasks[at] == task else -1

    def failed_on(self, job: str, task: int) -> frozenset[NodeId]:
        return self.failed.get((job, task), frozenset())

    def version(self, model: str, version: int) -> int:
        return version or self.serving

    def file_bytes(self, model: str, version: int) -> int:
        return self.sizes.get(model, 0)

    def next(self, job: str, after: int) -> int:
        self.looks += 1
        tasks = self.tasks.get(job, [])
        at = bisect_right(tasks, max(PLAN, after))
        return tasks[at] if at < len(tasks) else -1

    def count(self, job: str) -> int:
        self.looks += 1
        tasks = self.tasks.get(job, [])
        return len(tasks) - (tasks[:1] == [PLAN])


def is_ready(queues, job, task):
    """Whether the task is queued or withheld."""
    known = queues._jobs.get(job)
    return known is not None and task not in known.taken and queues._ready.attempts(job, task) >= 0
