"""The background tasks of one model version on a worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Literal

from idunno.base.errors import NotReady
from idunno.base.tasks import Failed, Tasks
from idunno.worker.core.model_memory import Key

type Name = Literal["supervise", "preload", "grow", "wake", "replace", "heal", "threads"]
type Work = Callable[[], Coroutine[None, None, None]]


class HostTasks(Tasks):
    """At most one task of each name."""

    def __init__(self, key: Key, failed: Failed) -> None:
        super().__init__(failed)
        self._key = key
        self._last: dict[Name, asyncio.Task[None]] = {}

    def begin_once(self, name: Name, work: Work) -> asyncio.Task[None]:
        """The task of this name, which is started unless it still runs."""
        if name not in self._last or self._last[name].done():
            self._last[name] = self.begin(work(), name)
        return self._last[name]

    async def join(self, name: Name, work: Work) -> None:
        """Wait for `begin_once`. Cancelling one waiter does not cancel the task for the others."""
        task = self.begin_once(name, work)
        await asyncio.wait([task])
        if task.cancelled():
            raise NotReady(f"model {self._key[0]} version {self._key[1]} is not held here any more")
        task.result()
