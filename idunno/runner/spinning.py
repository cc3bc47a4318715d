"""Waits for the next request, awake if a client sends one right after another.

On a virtual machine, a core that has slept runs a small request at about half its speed.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final, TypeAlias

SPIN_S: Final = 0.0005
"""Long enough for a response and the client's next request to pass the gateway."""
WASTE_SHARE: Final = 0.05
"""Of the time: for spins that find nothing, or that lose the core to another process."""

Events: TypeAlias = list[tuple[int, int]]


class Spinner:
    """`poll` takes a timeout in milliseconds, as that of `select.poll`."""

    def __init__(self, poll: Callable[[float | None], Events], clock: Callable[[], float] = time.monotonic) -> None:
        self._poll, self._clock = poll, clock
        self._was_prompt, self._paused_until_s = False, 0.0

    def poll(self, timeout_ms: float | None) -> Events:
        began_s, events = self._clock(), Events()
        if self._was_prompt and began_s >= self._paused_until_s:
            while not (events := self._poll(0)) and self._clock() < began_s + SPIN_S:
                os.sched_yield()
            if (spun_s := self._clock() - began_s) >= SPIN_S:
                self._paused_until_s = began_s + spun_s / WASTE_SHARE
        events = events or self._poll(timeout_ms)
        self._was_prompt = self._clock() < began_s + SPIN_S
        return events
