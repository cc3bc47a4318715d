# Measures the delay of this process's event loop: how long ready work has to wait.
#
# Rule 1: if a timer due at t fires at t + d, something blocked the loop for d: work, the GIL, or
#         too few cores. The timer fires often during block transfers, and rarely otherwise.
# Rule 2: only histogram counts are kept, so that an earlier reading can be subtracted from a later
#         one.
from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from idunno.base.tasks import until_beat_s

BOUNDS_MS: Final = (1, 2, 3, 5, 7, 10, 15, 20, 30, 50, 70, 100, 200, 500, 1_000)
BUSY_S: Final = 0.02
"""The pause between samples during block transfers. A sample then meets a stall as often as other
work does."""
SNAPSHOT_S: Final = 0.005
"""The same during a snapshot. Snapshots are few, so each stall comes only once, and its
measured length is short by at most this much."""
IDLE_S: Final = 0.5
"""The pause at other times, and so the longest until a busy time is noticed."""


class LoopDelay:
    """Counts samples by how late they were."""

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS_MS) + 1)
        self.worst_ms = 0.0

    def add(self, late_ms: float) -> None:
        self._counts[bisect_left(BOUNDS_MS, late_ms)] += 1
        self.worst_ms = max(self.worst_ms, late_ms)

    def counts(self) -> dict[str, int]:
        """The number of samples for each bound in ms: those that were at most this late, but later
        than the bound before. "inf" is beyond all bounds."""
        names = [*map(str, BOUNDS_MS), "inf"]
        return {name: count for name, count in zip(names, self._counts, strict=True) if count}


async def watch(loop_delay: LoopDelay, pause_s: Callable[[], float]) -> None:
    """Take samples until cancelled. `pause_s` returns the current pause before the next one."""
    loop = asyncio.get_running_loop()
    while True:
        due = loop.time() + until_beat_s(pause_s())
        await asyncio.sleep(due - loop.time())
        loop_delay.add(max(0.0, loop.time() - due) * 1000)
