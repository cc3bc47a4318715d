# Loads a worker's models one at a time, as far as memory allows. It is the I/O shell around
# core/model_memory.py.
#
# Rule 1: Models wait in the order in which they asked, for ROOM_S at most. Then the task that needs
#         the model is given back, so that another worker can take it.
# Rule 2: A model is loaded without being needed only into free memory, one at a time, and only when
#         no task has needed any model for QUIET_MS.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from idunno.base.errors import NotReady
from idunno.worker.core.model_memory import Key, ModelMemory, Step

log = logging.getLogger("idunno.worker")

ROOM_S: Final = 30.0
"""Three times as long as a model with tasks may stay."""


QUIET_MS: Final = 1_000
"""A new model often gets requests right after its deploy. Leave the CPU to those."""
GAUGE_MS: Final = 1_000
"""Maximum age of the free memory that a poll reports: a busy worker polls 100 times a second."""


class Unloadable(Protocol):
    """A model that can be unloaded."""

    async def sleep(self) -> bool:
        """End all processes of the model. No task needs them. Returns False if it is not loaded."""
        ...

    async def end_spare(self) -> bool:
        """End a process that has nothing to do. Returns False if there is none."""
        ...

    def last_request_ms(self) -> int:
        """When the model last received an online request; 0: never."""
        ...


class ModelLoads:
    def __init__(self, memory: ModelMemory, available: Callable[[], int]) -> None:
        """`available`: the free memory of the machine in bytes."""
        self.memory, self._available = memory, available
        self._gauged_ms, self._free = -GAUGE_MS, 0  # when `available` was last called for a poll, and its result
        self._hosts: dict[Key, Unloadable] = {}
        self._task_ms = -QUIET_MS  # when a task began or ended to need a model
        self._shrinking: asyncio.Task[None] | None = None
        self._turn = asyncio.Lock()  # of the model that is loaded next
        self._spare_time = asyncio.Lock()  # of the one that is loaded without being needed
        self._changed = asyncio.Event()

    def now_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000)

    async def hold(self, key: Key, file_bytes: int, host: Unloadable) -> None:
        """The worker may load the model from now on."""
        while key in self._hosts:  # it was taken away and assigned again, and the old processes still end
            await self.change()
        self._hosts[key] = host
        self.memory.hold(key, file_bytes)

    def drop(self, key: Key, host: Unloadable) -> None:
        """The worker does not hold the model any more, and its processes have ended."""
        if self._hosts.get(key) is host:
            del self._hosts[key]
            self.memory.drop(key)
            self.changed()

    def begin(self, key: Key) -> bool:
        """A task needs the model. Returns False if it has to be loaded first."""
        self._task_ms = self.now_ms()
        return self.memory.begin(key, self.now_ms())

    @contextmanager
    def waiting_for(self, key: Key) -> Iterator[None]:
        """The model is not unloaded before the caller has had its chance to `begin`."""
        model = self.memory.models[key]
        model.waiting += 1
        try:
            yield
        finally:
            model.waiting -= 1
            self.changed()

    def end(self, key: Key) -> None:
        self._task_ms = self.now_ms()
        self.memory.end(key, self.now_ms())
        self.changed()

    def give_up(self, key: Key) -> None:
        """A process of the model has ended, and nothing takes its place."""
        self.memory.give_up(key, 1)
        self.changed()

    def release(self, key: Key, host: Unloadable) -> None:
        """The model has no process any more."""
        if self._hosts.get(key) is host:
            self.memory.give_up(key, self.memory.models[key].processes)
        self.changed()

    def room(self) -> int:
        """See Poll.room."""
        now_ms = self.now_ms()
        if now_ms - self._gauged_ms >= GAUGE_MS:
            self._gauged_ms, self._free = now_ms, self._available()
            self._note_requests()
        return self.memory.room(self._free)

    def displaces(self, key: Key) -> bool:
        return self.memory.displaces(key, self._available())

    def changed(self) -> None:
        """Wake all waiters."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def change(self) -> None:
        """Wait until something has changed."""
        await self._changed.wait()

    async def reserve(self, key: Key) -> None:
        """Wait for the memory that the model needs, and reserve it.

        Raises NotReady if there is none in time, and ModelFailed if there never will be.
        """
        try:
            async with asyncio.timeout(ROOM_S), self._turn:
                try:
                    await self._take_steps(lambda: self.memory.make_room(key, self.now_ms(), self._available()))
                finally:
                    self.memory.relent()
                    self.changed()
        except TimeoutError:
            raise NotReady(
                f"model {key[0]} was not loaded within {ROOM_S:g} s, because the memory for models is "
                f"in use: {self.memory.in_use()}"
            ) from None

    def _note_requests(self) -> None:
        """Online requests bypass the agent, so their times are collected only when needed."""
        for key, host in self._hosts.items():
            if at_ms := host.last_request_ms():
                self.memory.online(key, at_ms)

    def measured(self, key: Key, size: int) -> None:
        """Record the private memory of one of the model's processes, in bytes. If it exceeds the
        estimate, other models are unloaded."""
        self.memory.measured(key, size)
        if self._shrinking is None and self.memory.is_over:
            self._shrinking = asyncio.create_task(self._shrink(key), name=f"room for model {key[0]}")
            self._shrinking.add_done_callback(self._shrunk)

    async def _shrink(self, key: Key) -> None:
        async with self._turn:
            try:
                await self._take_steps(lambda: self.memory.shrink(key, self.now_ms()))
            finally:
                self.memory.relent()
                self.changed()

    def _shrunk(self, task: asyncio.Task[None]) -> None:
        self._shrinking = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.critical("unloading models to free memory failed", exc_info=error)

    async def close(self) -> None:
        if self._shrinking is not None:
            self._shrinking.cancel()
            await asyncio.wait([self._shrinking])

    async def _take_steps(self, next_step: Callable[[], Step | None]) -> None:
        while True:
            changed = self._changed
            self._note_requests()
            step = next_step()
            if step is None or step.loads:
                return
            ended = [await self._hosts[other].end_spare() for other in step.spare]
            ended += await asyncio.gather(*(self._hosts[other].sleep() for other in step.unload))
            if any(ended):
                continue
            left_s = None if step.again_ms is None else max(0.0, (step.again_ms - self.now_ms()) / 1000)
            try:
                async with asyncio.timeout(left_s):
                    await changed.wait()
            except TimeoutError:
                continue

    def add(self, key: Key) -> bool:
        """Reserve memory for one more process of the model, if there is some."""
        if self._turn.locked() or not self.memory.fits(key, self._available()):
            return False
        self.memory.reserve(key)
        return True

    async def clear_for(self, key: Key) -> bool:
        """Unload unused models if a kept one needs their memory. Returns whether there is room for
        one more process of it."""
        if self._turn.locked():
            return False
        self._note_requests()
        async with self._turn:
            in_the_way = self.memory.in_the_way(key, self.now_ms(), self._available())
            await asyncio.gather(*(self._hosts[other].sleep() for other in in_the_way))
        return self.memory.fits(key, self._available())

    async def in_spare_time(self, key: Key, load: Callable[[], Awaitable[None]]) -> None:
        """Wait until the worker has nothing to do, and call `load` if there is free memory for the
        model then."""
        async with self._spare_time:
            while (left_ms := self._task_ms + QUIET_MS - self.now_ms()) > 0:
                await asyncio.sleep(left_ms / 1000)
                if any(one.tasks for one in self.memory.models.values()):
                    self._task_ms = self.now_ms()
            if not self._turn.locked() and self.memory.fits(key, self._available()):
                await load()
