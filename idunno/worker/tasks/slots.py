# The slots in which a worker's tasks compute, and the queue for them.
#
# Rule 1: Planning goes first, because a new job has no tasks until it is planned. One job at a time
#         is planned without taking a slot.
# Rule 2: Models alternate, so a single task does not wait for all the short tasks of a large job.
# Rule 3: The tasks of a model with a fixed number of processes queue for these first. They would
#         hold slots only to wait, for minutes if the model generates text.
# Rule 4: A split queues again after each turn. In rule 2, all splits count as one model, and
#         core/split_shares.py orders them.
# Rule 5: A paused split keeps its process. So no other task of its model begins before it goes on,
#         and a task that waits for a process lends its slot.
# Rule 6: An eviction or a restart waits for a model's splits, so these are no longer held back.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from idunno.worker.core.model_memory import Key
from idunno.worker.core.split_shares import HeldSplit, SplitShares

MODELS_MAX: Final = 1_000
"""The number of models whose last turn is remembered."""
SPLITS: Final[Key] = ("", 0)
"""Stands for the models of all splits."""
LEND_AFTER_S: Final = 0.05
"""An idle process is found sooner."""


class Ticket(msgspec.Struct, eq=False):
    """A task's claim to a slot."""

    model: Key
    is_plan: bool
    split: HeldSplit | None = None
    has_slot: bool = False
    has_begun: bool = False

    @property
    def party(self) -> Key:
        """Who alternates with others."""
        return self.model if self.split is None else SPLITS


class Slots:
    """A worker's slots. `is_leaving`: whether a model's processes are to end after their tasks."""

    def __init__(self, count: int, is_leaving: Callable[[Key], bool] = lambda model: False) -> None:
        self._is_leaving = is_leaving
        self.shares = SplitShares()
        self._free = count  # negative from the end of a loan until the next turn or task ends
        self._waiters: dict[Ticket, asyncio.Future[None]] = {}  # in order of arrival
        self._is_planning = False  # without a slot
        self._last_turn: dict[Key, int] = {}  # the value of `_turns` when a task of the model last began
        self._turns = 0
        self._processes: WeakValueDictionary[tuple[Key, int], Slots] = WeakValueDictionary()  # while in use

    @asynccontextmanager
    async def acquire(
        self, model: Key, *, is_plan: bool, processes: int = 0, split: HeldSplit | None = None
    ) -> AsyncIterator[Ticket]:
        """Wait for a slot, and hold it. `processes`: the model's, if their number is fixed."""
        if processes:
            process = self._processes.setdefault((model, processes), Slots(processes))
            async with (
                process._slot(Ticket(model, is_plan)),
                self.acquire(model, is_plan=is_plan, split=split) as ticket,
            ):
                yield ticket
        elif is_plan and not self._is_planning:
            self._is_planning = True
            try:
                yield Ticket(model, is_plan)
            finally:
                self._is_planning = False
        else:
            async with self._slot(Ticket(model, is_plan, split)) as ticket:
                yield ticket

    async def queue_again(self, ticket: Ticket) -> None:
        """End a split's turn, and wait for its next."""
        self._vacate(ticket)
        await self._wait(ticket)

    @contextmanager
    def lending(self, ticket: Ticket) -> Iterator[None]:
        """Let others use the task's slot while it waits for a process, which a split may have."""
        if not ticket.has_begun or not self.shares.splits:
            yield
            return
        timer = asyncio.get_running_loop().call_later(LEND_AFTER_S, self._release, ticket)
        try:
            yield
        finally:
            timer.cancel()
            if not ticket.has_slot:
                self._occupy(ticket)

    @asynccontextmanager
    async def _slot(self, ticket: Ticket) -> AsyncIterator[Ticket]:
        if ticket.split is not None:
            ticket.split.served_s = asyncio.get_running_loop().time()
            self.shares.splits.append(ticket.split)
        try:
            await self._wait(ticket)
            yield ticket
        finally:
            if ticket.split is not None:
                self.shares.splits.remove(ticket.split)
            self._release(ticket)

    async def _wait(self, ticket: Ticket) -> None:
        turn = self._waiters[ticket] = asyncio.get_running_loop().create_future()
        self._grant_next()
        try:
            await turn
        finally:
            self._waiters.pop(ticket, None)

    def _release(self, ticket: Ticket) -> None:
        self._vacate(ticket)
        self._grant_next()

    def _grant_next(self) -> None:
        if self._free > 0 and (ticket := self._next()) is not None:
            self._occupy(ticket)
            self._waiters.pop(ticket).set_result(None)

    def _next(self) -> Ticket | None:
        # A task that is cancelled leaves the queue only when it runs again.
        waiting = [one for one, turn in self._waiters.items() if not turn.cancelled()]
        paused = {one.model for one in waiting if one.has_begun}
        able = [one for one in waiting if one.has_begun or one.model not in paused]
        first = min(able, key=lambda one: (not one.is_plan, self._last_turn.get(one.party, 0)), default=None)
        if first is None or first.split is None:
            return first
        now_s = asyncio.get_running_loop().time()
        splits = {one: one.split for one in able if one.split is not None}
        for one, split in splits.items():
            split.is_overdue |= self._is_leaving(one.model)
        return min(splits, key=lambda one: self.shares.rank(splits[one], now_s))

    def _vacate(self, ticket: Ticket) -> None:
        if ticket.has_slot:
            ticket.has_slot = False
            self._free += 1

    def _occupy(self, ticket: Ticket) -> None:
        ticket.has_slot = ticket.has_begun = True
        if ticket.split is not None:
            self.shares.begin_turn(ticket.split, asyncio.get_running_loop().time())
        self._free -= 1
        self._turns += 1
        self._last_turn.pop(ticket.party, None)
        self._last_turn[ticket.party] = self._turns
        if len(self._last_turn) > MODELS_MAX:
            del self._last_turn[next(iter(self._last_turn))]
