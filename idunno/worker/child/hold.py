"""The agent's side of a hold (ipc/activity.py), in which a process's volume is copied."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from idunno.ipc.activity import HOLD_POLL_S, Activity

FINISH_S: Final = 5.0
"""How long new requests wait for the open ones."""


class Holds:
    """The holds of one process, one at a time."""

    def __init__(self, activity: Activity | None) -> None:
        self._activity, self._now_s = activity, asyncio.get_running_loop().time
        self._earlier_s = 0.0
        self._began_s: float | None = None

    @property
    def total_s(self) -> float:
        """Their time so far, which counts in no task's timeout."""
        return self._earlier_s + (0.0 if self._began_s is None else self._now_s() - self._began_s)

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[bool]:
        """As Runner.between_requests."""
        if (activity := self._activity) is None:
            yield False
            return
        self._began_s = self._now_s()
        activity.set_held(True)
        try:
            yield await self._comes_to_rest(activity, self._began_s + FINISH_S)
        finally:
            activity.set_held(False)
            self._earlier_s, self._began_s = self.total_s, None

    async def _comes_to_rest(self, activity: Activity, until_s: float) -> bool:
        while self._now_s() < until_s:
            await asyncio.sleep(HOLD_POLL_S)  # first: a CPU may let a read overtake the write before it
            if activity.is_closed:
                return False
            if activity.is_at_rest:
                return True
        return False
