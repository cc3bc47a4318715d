# Gives the engine's slots to requests, and keeps the others waiting.
#
# Rule 1: no request waits inside the engine, where it could neither be overtaken nor cancelled.
# Rule 2: live requests go first, and jobs leave them a slot if there are several.
# Rule 3: a slot is free again only when the engine has let go of its request.
from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from idunno.models.openai import ApiError

WAITING_MAX: Final = 64
"""The limit of live requests that wait. A job opens only a few rows at a time."""


@dataclass(frozen=True, slots=True, eq=False)
class Work:
    run: Callable[[], None]
    """Called in a thread. It must not raise."""
    is_live: bool


class Slots:
    def __init__(self, count: int) -> None:
        self._count, self._lock = count, threading.Lock()
        self._threads = ThreadPoolExecutor(count, "slot")
        self._waiting: list[Work] = []
        self._running: set[Work] = set()

    def add(self, work: Work) -> None:
        """Raises ApiError."""
        with self._lock:
            if work.is_live and sum(one.is_live for one in self._waiting) >= WAITING_MAX:
                raise ApiError(
                    f"all {self._count} slots of the model are busy, and {WAITING_MAX} requests wait: try again later",
                    429,
                    code="rate_limit_exceeded",
                )
            self._waiting.append(work)
            self._start_next()

    def withdraw(self, work: Work) -> None:
        """Work that has begun has to end by itself."""
        with self._lock:
            if work in self._waiting:
                self._waiting.remove(work)

    def _start_next(self) -> None:
        work = min(self._waiting, key=lambda one: not one.is_live, default=None)
        if work is None or len(self._running) >= self._count:
            return
        if work.is_live or sum(not one.is_live for one in self._running) < max(1, self._count - 1):
            self._waiting.remove(work)
            self._running.add(work)
            self._threads.submit(self._run, work)

    def _run(self, work: Work) -> None:
        try:
            work.run()
        finally:
            with self._lock:
                self._running.remove(work)
                self._start_next()
