"""Keeps the gateway's loop awake while a quick model serves a lone client.

On a virtual machine, waking a core takes about as long as such a request (decision 47).
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable
from typing import Final

from idunno.gateway.inference.core.request import InferenceRequest

PROMPT_S: Final = 0.001
"""Requests that follow each other so soon come from a client that does not pause."""
SPIN_S: Final = 0.0005
WASTE_SHARE: Final = 0.05
"""Of the time: for spins that end without the response, or lose the core to another process."""


class LoopSpinner:
    """A callback that schedules itself, so that the loop polls its sockets without sleeping."""

    def __init__(self, call_soon: Callable[..., object], clock: Callable[[], float] = time.monotonic) -> None:
        self._call_soon, self._clock = call_soon, clock
        self._last_sent_s = self._paused_until_s = -math.inf

    def on_sent(self, request: InferenceRequest) -> None:
        now_s = self._clock()
        if self._paused_until_s <= now_s < self._last_sent_s + PROMPT_S:
            self._call_soon(self._spin, request, now_s)
        self._last_sent_s = now_s

    def _spin(self, request: InferenceRequest, began_s: float) -> None:
        if (spun_s := self._clock() - began_s) >= SPIN_S:
            self._paused_until_s = began_s + spun_s / WASTE_SHARE
        elif not request.finished:
            os.sched_yield()  # the model's process may need this core
            self._call_soon(self._spin, request, began_s)
