"""Delays the start of a process that nobody waits for yet, until it competes with no other.

A lower priority would not do: the process keeps it, since only root may raise one again.
"""

from __future__ import annotations

import asyncio
import os
import socket
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.tasks import is_set_within
from idunno.ipc.start_slots import claim

SAMPLE_S: Final = 0.1
"""The kernel counts in hundredths of a second, so a shorter sample is too noisy."""
IDLE_SHARE: Final = 0.7
"""Of one core. The kernel moves processes, so the idle time of all cores counts together."""
WAIT_S: Final = 10.0
"""A machine that is always busy needs its spare processes too."""


class _Ticks(NamedTuple):
    idle: int  # of all cores together
    passed: float  # for each core


class IdleCores:
    """The cores that this process may use. `wait` is a WaitForIdle."""

    def __init__(self, counters: Path = Path("/proc/stat"), name: str = "idle") -> None:
        self._counters, self._name = counters, f"\0idunno/{name}/{os.getuid()}"

    async def wait(self, is_needed: asyncio.Event) -> None:
        """Nodes of one machine look in turn, or all would start a process on the same idle core."""
        clock = asyncio.get_running_loop().time
        end_s = clock() + WAIT_S
        while not is_needed.is_set() and clock() < end_s:
            try:
                if (turn := claim([self._name])) is None:
                    await is_set_within(is_needed, SAMPLE_S)
                elif await self._has_idle_core(turn, is_needed):
                    return
            except OSError:  # no /proc, or no descriptor: the start itself reports the latter
                return

    async def _has_idle_core(self, turn: socket.socket, is_needed: asyncio.Event) -> bool:
        with turn:
            before = self._ticks()
            await is_set_within(is_needed, SAMPLE_S)
            after = self._ticks()
        return after.idle - before.idle >= IDLE_SHARE * (after.passed - before.passed)

    def _ticks(self) -> _Ticks:
        names = {f"cpu{core}" for core in os.sched_getaffinity(0)}
        rows = (line.split() for line in self._counters.read_text().splitlines() if line.startswith("cpu"))
        cores = [[int(word) for word in row[1:9]] for row in rows if row[0] in names]
        idle = sum(sum(ticks[3:5]) for ticks in cores)  # with the time that waits for disks
        return _Ticks(idle, sum(map(sum, cores)) / max(1, len(cores)))
