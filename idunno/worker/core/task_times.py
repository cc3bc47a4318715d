# Stage timings of a worker's recent tasks, by its event loop's clock, for traces and the dashboard.
from __future__ import annotations

from typing import Final

import msgspec

TASKS_KEPT: Final = 10_000
"""The length of the history, which takes about 6 MB."""


class TaskTimes(msgspec.Struct, gc=False):
    """One attempt at a task."""

    job: str
    task: int  # -1: the task that counts the input's rows
    attempt: int
    model: str
    queries: int
    began_s: float
    stages: list[tuple[str, float]] = []
    """Each stage that is over (fetching, queued, computing, storing, reporting), with its end."""
    error: str = ""
    """Only the error's code, because its message may quote the job's data."""
    running: bool = True

    @property
    def ended_s(self) -> float:
        """When the last finished stage ended."""
        return self.stages[-1][1] if self.stages else self.began_s
