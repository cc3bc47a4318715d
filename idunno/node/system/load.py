# How busy the cores of this machine are.
from __future__ import annotations

import os
from pathlib import Path
from typing import Final

TICKS_MIN: Final = 50
"""The kernel counts in hundredths of a second, so fewer are too noisy."""


class Load:
    def __init__(self, counters: Path = Path("/proc/stat")) -> None:
        self._counters, self._busy, self._all, self._share = counters, 0, 0, 0.0

    def __call__(self) -> float:
        """From 0 to 1, since the last call."""
        try:
            with self._counters.open() as lines:
                ticks = [int(word) for word in lines.readline().split()[1:9]]
        except FileNotFoundError:  # a system without it
            return min(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))
        busy, passed = sum(ticks) - sum(ticks[3:5]), sum(ticks) - self._all  # idle, and waiting for disks
        if passed >= TICKS_MIN:
            self._share = min(1.0, max(0.0, (busy - self._busy) / passed))
            self._busy, self._all = busy, sum(ticks)
        return self._share
