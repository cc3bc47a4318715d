"""Group commit for the results of tasks in a large cluster (decision 19).

An append to the log costs the leader a message to each voter, and each a disk sync, however
many entries it has. So results wait for each other, and are proposed in one turn of the loop.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final

WORKERS_MIN: Final = 10
"""With fewer workers, an append costs less than the wait."""
WAIT_S_PER_WORKER: Final = 0.01
"""The longest wait: less than half of a task of the usual size."""
SHORT_S_PER_WORKER: Final = 0.005
"""A shorter task does not wait, since its worker would soon hold as many results as it may."""
LAST_WAIT_S_PER_WORKER: Final = 0.002
"""For the last results of a job, whose client waits for the end."""


class ReportGroups:
    """The results that wait for the next append."""

    def __init__(self) -> None:
        self._due, self._due_s = asyncio.Event(), math.inf

    async def join(self, workers: int, leased_ms: int, *, is_last: bool = False) -> None:
        """Wait until the present group is due. `is_last`: all tasks of the job have a worker."""
        loop = asyncio.get_running_loop()
        took_s = loop.time() - leased_ms / 1000
        if workers < WORKERS_MIN or took_s < workers * SHORT_S_PER_WORKER:
            return
        if self._due.is_set():
            self._due, self._due_s = asyncio.Event(), math.inf
        longest_s = workers * (LAST_WAIT_S_PER_WORKER if is_last else WAIT_S_PER_WORKER)
        due_s = loop.time() + min(took_s, longest_s)
        if due_s < self._due_s:
            self._due_s = due_s
            loop.call_at(due_s, self._due.set)
        await self._due.wait()
