"""Threads for calls that wait for the disk, so that the mount serves others meanwhile."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue


class Pool:
    """Unlike a ThreadPoolExecutor, it makes no futures, and its end waits for no disk. The
    kernel bounds the queue: each piece of work has a caller that waits, or is a read ahead."""

    def __init__(self, threads_max: int) -> None:
        self._threads_max = threads_max
        self._threads = 0
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def submit(self, work: Callable[[], None]) -> None:
        if self._threads < self._threads_max:
            self._threads += 1
            threading.Thread(target=self._run, daemon=True).start()
        self._queue.put(work)

    def close(self) -> None:
        for _ in range(self._threads):
            self._queue.put(None)

    def _run(self) -> None:
        while work := self._queue.get():
            work()
