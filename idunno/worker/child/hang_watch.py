"""Notices an online request that hangs in a process. The gateway cannot tell that from a task."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from idunno.base.tasks import until_beat_s

CHECK_S: Final = 5.0
"""How often the process is checked."""


class HangWatch:
    """The watch over one process. `waiting_since_s`: as in OnlineRequests."""

    def __init__(self, waiting_since_s: Callable[[], float | None], on_hang: Callable[[], None]) -> None:
        self._waiting_since_s, self._on_hang = waiting_since_s, on_hang
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._excused_until_s = 0.0

    def begin(self, timeout_s: float) -> None:
        self._timer = self._loop.call_later(min(CHECK_S, timeout_s), self._check, timeout_s)

    def end(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    @contextmanager
    def excused(self) -> Iterator[None]:
        """As Runner.excused."""
        self._excused_until_s = math.inf
        try:
            yield
        finally:
            self._excused_until_s = self._loop.time()

    def _check(self, timeout_s: float) -> None:
        since_s = self._waiting_since_s()
        waited_s = 0.0 if since_s is None else self._loop.time() - max(since_s, self._excused_until_s)
        if waited_s >= timeout_s:
            self._on_hang()
        else:
            self._timer = self._loop.call_later(
                min(until_beat_s(CHECK_S), timeout_s - waited_s), self._check, timeout_s
            )
