"""The progress of one split, and its pauses between turns."""

from __future__ import annotations

import asyncio

from idunno.scheduler.core.common.messages import Lease
from idunno.worker.core.split_shares import HeldSplit
from idunno.worker.tasks.slots import Slots, Ticket


class SplitTurns:
    """The turns of a split. It has one run for each model of its application, or else just one."""

    def __init__(self, lease: Lease, row_s: float, slots: Slots) -> None:
        self.split = HeldSplit(lease.model, row_s)
        self._slots, self._clock = slots, asyncio.get_running_loop().time
        self._runs = 1 if lease.pipeline is None else len(lease.pipeline.steps)
        self._scored = 0  # rows of all runs together
        self._left = 0  # of the present run. A search for poison rows runs some twice.
        self._paused_s = 0.0
        self._paused_since_s: float | None = None

    @property
    def rows(self) -> int:
        """How many of its rows count as scored."""
        return self._scored // self._runs

    @property
    def paused_s(self) -> float:
        """The time of all pauses so far."""
        return self._paused_s + (0.0 if self._paused_since_s is None else self._clock() - self._paused_since_s)

    def begin_run(self, rows: int) -> float:
        """Returns the seconds of the first turn."""
        self._left = rows
        return self._slots.shares.turn_s(self.split)

    async def next_turn(self, ticket: Ticket, rows: int) -> float:
        """A NextTurn, for the slot of this ticket."""
        self._count(min(rows, self._left))
        self._paused_since_s = self._clock()
        await self._slots.queue_again(ticket)
        self._paused_s, self._paused_since_s = self.paused_s, None
        return self._slots.shares.turn_s(self.split)

    def end_run(self) -> None:
        self._count(self._left)

    def _count(self, rows: int) -> None:
        before = self.rows
        self._scored += rows
        self._left -= rows
        self._slots.shares.on_turn(self.split.model, self.rows - before, self._clock())
