# Where the tasks of a worker wait until they may compute.
#
# Rule 1: planning goes first, because a new job has no tasks before. One job is planned beside the
#         tasks that compute.
# Rule 2: models take turns. So a single task does not wait for all the short tasks of a large job
# that the worker holds.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from idunno.worker.core.model_memory import Key

MODELS_MAX: Final = 1_000
"""The number of models whose last turn is remembered."""


class _Waiting(msgspec.Struct, eq=False):
    model: Key
    is_plan: bool
    turn: asyncio.Future[None]


class Slots:
    def __init__(self, count: int) -> None:
        self._free = count
        self._waiting: list[_Waiting] = []  # in the order in which they came
        self._is_planning = False  # beside the slots
        self._begun: dict[Key, int] = {}  # by model: the number of its last task that began
        self._number = 0

    @asynccontextmanager
    async def taken(self, model: Key, *, is_plan: bool) -> AsyncIterator[None]:
        """Wait for a slot, and hold it."""
        if is_plan and not self._is_planning:
            self._is_planning = True
            try:
                yield
            finally:
                self._is_planning = False
            return
        if self._free:  # then nobody waits for it
            self._begin(model)
        else:
            await self._wait(_Waiting(model, is_plan, asyncio.get_running_loop().create_future()))
        try:
            yield
        finally:
            self._free += 1
            self._next()

    async def _wait(self, one: _Waiting) -> None:
        self._waiting.append(one)
        try:
            await one.turn
        except asyncio.CancelledError:
            if one.turn.done() and not one.turn.cancelled():  # it had just got the slot
                self._free += 1
                self._next()
            else:
                self._waiting.remove(one)
            raise

    def _next(self) -> None:
        # A task that is cancelled leaves the list only when it runs again.
        waiting = [one for one in self._waiting if not one.turn.cancelled()]
        if waiting and self._free:
            one = min(waiting, key=lambda one: (not one.is_plan, self._begun.get(one.model, 0)))
            self._waiting.remove(one)
            self._begin(one.model)
            one.turn.set_result(None)

    def _begin(self, model: Key) -> None:
        self._free -= 1
        self._number += 1
        self._begun.pop(model, None)
        self._begun[model] = self._number
        if len(self._begun) > MODELS_MAX:
            del self._begun[next(iter(self._begun))]
