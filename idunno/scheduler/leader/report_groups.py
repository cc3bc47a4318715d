"""Group commit for the results of tasks in a large cluster (decision 19).

An append to the log costs the leader a message to each node, and each node a disk sync, however
many entries it has. So results wait for each other, and are proposed in one turn of the loop.
"""

from __future__ import annotations

import asyncio
from typing import Final

WORKERS_MIN: Final = 10
"""With fewer workers, an append costs less than the wait."""
WAIT_S_PER_WORKER: Final = 0.005


class ReportGroups:
    """The results that wait for the next append."""

    def __init__(self) -> None:
        self._due: asyncio.Event | None = None

    async def join(self, workers: int, leased_ms: int) -> None:
        """Wait until the present group is due. A task that was shorter than that does not wait,
        since its worker would soon hold as many results as it may."""
        loop, wait_s = asyncio.get_running_loop(), workers * WAIT_S_PER_WORKER
        if workers < WORKERS_MIN or loop.time() - leased_ms / 1000 < wait_s:
            return
        if self._due is None or self._due.is_set():
            self._due = asyncio.Event()
            loop.call_later(wait_s, self._due.set)
        await self._due.wait()
