# The slots in which a worker's tasks compute, and the queue for them.
#
# Rule 1: Planning goes first, because a new job has no tasks until it is planned. One job at a time
#         is planned without taking a slot.
# Rule 2: Models alternate, so a single task does not wait for all the short tasks of a large job.
# Rule 3: The tasks of a model with a single process queue for it first. They would hold slots only
#         to wait, for minutes if the model generates text.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from idunno.worker.core.model_memory import Key

MODELS_MAX: Final = 1_000
"""The number of models whose last turn is remembered."""


class _Waiter(msgspec.Struct, eq=False):
    model: Key
    is_plan: bool
    turn: asyncio.Future[None]


class Slots:
    def __init__(self, count: int) -> None:
        self._free = count
        self._waiters: list[_Waiter] = []  # in order of arrival
        self._is_planning = False  # without a slot
        self._last_turn: dict[Key, int] = {}  # the value of `_turns` when a task of the model last began
        self._turns = 0
        self._processes: WeakValueDictionary[Key, Slots] = WeakValueDictionary()  # while tasks use them

    @asynccontextmanager
    async def acquire(self, model: Key, *, is_plan: bool, has_one_process: bool = False) -> AsyncIterator[None]:
        """Wait for a slot, and hold it."""
        if has_one_process:
            process = self._processes.setdefault(model, Slots(1))
            async with process._slot(model, is_plan), self.acquire(model, is_plan=is_plan):
                yield
        elif is_plan and not self._is_planning:
            self._is_planning = True
            try:
                yield
            finally:
                self._is_planning = False
        else:
            async with self._slot(model, is_plan):
                yield

    @asynccontextmanager
    async def _slot(self, model: Key, is_plan: bool) -> AsyncIterator[None]:
        if self._free:  # then nobody waits for it
            self._occupy(model)
        else:
            await self._wait(_Waiter(model, is_plan, asyncio.get_running_loop().create_future()))
        try:
            yield
        finally:
            self._free += 1
            self._grant_next()

    async def _wait(self, one: _Waiter) -> None:
        self._waiters.append(one)
        try:
            await one.turn
        except asyncio.CancelledError:
            if one.turn.done() and not one.turn.cancelled():  # it had just got the slot
                self._free += 1
                self._grant_next()
            else:
                self._waiters.remove(one)
            raise

    def _grant_next(self) -> None:
        # A task that is cancelled leaves the list only when it runs again.
        waiting = [one for one in self._waiters if not one.turn.cancelled()]
        if waiting and self._free:
            one = min(waiting, key=lambda one: (not one.is_plan, self._last_turn.get(one.model, 0)))
            self._waiters.remove(one)
            self._occupy(one.model)
            one.turn.set_result(None)

    def _occupy(self, model: Key) -> None:
        self._free -= 1
        self._turns += 1
        self._last_turn.pop(model, None)
        self._last_turn[model] = self._turns
        if len(self._last_turn) > MODELS_MAX:
            del self._last_turn[next(iter(self._last_turn))]
