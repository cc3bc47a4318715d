# Tracks the deadlines of all calls on one side of a connection with a single timer.
#
# Rule 1: a call is told of its deadline when that is over, and not a moment earlier, however many
#         calls there are.
# Rule 2: nearly all calls end long before their deadline. A timer for each of them cost more than
#         reading its frame, so there is only one. It fires at the earliest deadline that it was set
#         for, mostly finds no late call, and is set for the next deadline.
from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Protocol


class Timed(Protocol):
    """A call in progress."""

    @property
    def deadline(self) -> float:
        """In loop time."""
        ...


class Deadlines[T: Timed]:
    """Calls `late` for each of `calls` whose deadline is over. A call that is still among them
    later may be reported again."""

    def __init__(self, calls: Mapping[int, T], late: Callable[[T], None]) -> None:
        self._calls, self._late = calls, late
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._at = math.inf  # when the timer fires, in loop time

    def added(self, deadline: float) -> None:
        """There is a new call with this deadline."""
        if deadline < self._at:
            self._set(deadline)

    def stop(self) -> None:
        """No caller waits for any of the calls any more."""
        self._set(math.inf)

    def _set(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._at = at
        self._timer = self._loop.call_at(at, self._fire) if at < math.inf else None

    def _fire(self) -> None:
        now = max(self._at, self._loop.time())  # a loop may round a timer down
        late = [call for call in self._calls.values() if call.deadline <= now]
        self._set(min((call.deadline for call in self._calls.values() if call.deadline > now), default=math.inf))
        for call in late:
            self._loop.call_soon(self._late, call)  # an error in one does not affect the others
