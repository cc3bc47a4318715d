# Wakes a waiting task of the shell.
from __future__ import annotations

import asyncio


class Wakeup:
    """For one task, which waits until it is rung. asyncio.Event serves any number of tasks, and
    makes twice as many calls for it. An append rings twice on each node."""

    def __init__(self) -> None:
        self._was_rung = False
        self._waiter: asyncio.Future[None] | None = None

    def ring(self) -> None:
        self._was_rung = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def rung(self) -> None:
        """Returns when the bell was rung since this last returned."""
        if not self._was_rung:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        self._was_rung = False
