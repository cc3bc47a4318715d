# When the last tasks of a worker were in which stage, for traces
# and the dashboard. Times are those of the worker's event loop.
from __future__ import annotations

from typing import Final

import msgspec

TASKS_KEPT: Final = 10_000
"""They take about 6 MB."""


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
    """The code of the error that ended it. Its text may quote the job's data."""
    running: bool = True

    @property
    def ended_s(self) -> float:
        """The end of its last stage that is over."""
        return self.stages[-1][1] if self.stages else self.began_s
