"""Counts the calls and the CPU time of a model's parts, for `idunno models NAME`."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from idunno.plugins.runtimes.interface.compiling import ModelPart

PARTS_MAX: Final = 64
REPORT_S: Final = 1.0
FIRST_CALLS: Final = 256
SHORT_S: Final = 0.001
TIMED_ONE_IN: Final = 31
"""Of a part's short calls after the first ones. The CPU's clock takes a system call."""


def weight_of(part: ModelPart) -> int:
    """For how many calls the time of the part's latest one stands. 0: it is not timed."""
    if part.calls <= FIRST_CALLS or part.cpu_s > SHORT_S * part.calls:
        return 1
    return 0 if part.calls % TIMED_ONE_IN else TIMED_ONE_IN


class _Thread(threading.local):
    counted_s = 0.0


class Usage:
    """The counters of one process. A part's time excludes that of the parts that it calls."""

    def __init__(self, on_parts: Callable[[list[ModelPart]], None]) -> None:
        self._parts: dict[str, ModelPart] = {}
        self._on_parts, self._thread = on_parts, _Thread()
        self._report_s = self._excluded_s = 0.0

    def parts(self) -> list[ModelPart]:
        parts = list(self._parts.values())
        other_s = time.process_time() - self._excluded_s - sum(part.cpu_s for part in parts)
        return [*parts, ModelPart("other code", cpu_s=max(0.0, other_s))]

    def part(self, name: str) -> ModelPart:
        if not self._parts:
            self._excluded_s = time.process_time()
        if name not in self._parts and len(self._parts) < PARTS_MAX:
            self._parts[name] = ModelPart(name)
        return self._parts.get(name) or ModelPart(name)

    def clock_s(self) -> float:
        """This thread's CPU time that has not been counted yet."""
        return time.thread_time() - self._thread.counted_s

    def add_time(self, part: ModelPart, began_s: float, weight: int) -> None:
        """Record a call that began at this `clock_s`."""
        own_s = self.clock_s() - began_s
        self._thread.counted_s += own_s
        part.cpu_s += weight * own_s
        if time.monotonic() >= self._report_s or part.calls.bit_count() == 1:
            self._report_s = time.monotonic() + REPORT_S
            self._on_parts(self.parts())

    def exclude(self, cpu_s: float) -> None:
        """Count this time of the current thread for no part."""
        self._thread.counted_s += cpu_s
        self._excluded_s += cpu_s

    def report_soon(self) -> None:
        self._report_s = 0.0
