"""The turns of a split, between which other models compute in its slot (decision 100)."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, TypeAlias

from idunno.base.errors import Cancelled

USED_UP: Final = 0.7
"""After this part of a turn, no further chunk begins."""

AwaitTurn: TypeAlias = Callable[[int], float | None]
"""Reports the rows of a turn, and returns the seconds of the next. None: the task must end."""


class Turns:
    """The present turn of a process's task."""

    def __init__(self, await_turn: AwaitTurn = lambda rows: math.inf) -> None:
        self._await_turn = await_turn
        self.begin(math.inf)

    def begin(self, turn_s: float) -> None:
        self.turn_s = turn_s
        self._rows, self._used_s = 0, 0.0

    def on_chunk(self, rows: int, took_s: float) -> None:
        self._rows += rows
        self._used_s += took_s

    def wait_if_over(self) -> None:
        """Call it before each chunk. Raises Cancelled."""
        if self._used_s < USED_UP * self.turn_s:
            return
        turn_s = self._await_turn(self._rows)
        if turn_s is None:
            raise Cancelled("the task was cancelled")
        self.begin(turn_s)
