"""The threads that run a WSGI app's handlers."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import TypeAlias

Task: TypeAlias = Callable[[], None]


class HandlerThreads:
    """A pool without futures, whose locks and callbacks slow a quick request. It starts up to
    `limit` threads as they are needed. Any other thread can join it by calling `work`."""

    def __init__(self, limit: int) -> None:
        self._limit, self._started = limit, 0
        self._waiting = SimpleQueue[Task | None]()  # one for each open request
        self._unfinished: set[Task] = set()

    def submit(self, task: Task) -> None:
        """Only one thread may call this. The task must not raise."""
        if self._started < self._limit and self._started <= len(self._unfinished):
            threading.Thread(target=self.work, name=f"WSGI_{self._started}", daemon=True).start()
            self._started += 1
        self._unfinished.add(task)
        self._waiting.put(task)

    def work(self) -> None:
        """Returns after `shutdown`."""
        while (task := self._waiting.get()) is not None:
            task()
            self._unfinished.discard(task)
            del task  # it holds a request's body
        self._waiting.put(None)  # for the next thread

    def shutdown(self) -> None:
        self._waiting.put(None)
