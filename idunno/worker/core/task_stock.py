# How many tasks a worker asks for.
#
# Rule 1: a worker has one task for each slot, and one more whose input is fetched meanwhile. Others
#         wait at the scheduler, where every worker may take them.
# Rule 2: of short tasks it has more, up to STOCK_US of measured work for each slot. Otherwise the
#         round trip to the scheduler would take longer than they do.
# Rule 3: each input of a task takes room in the cache. So there are no more tasks than by rule 1
#         whose inputs are large and not here yet.
# Rule 4: a lease beyond these limits is declined. The next poll does not name it, so it is
#         given back and no attempt is counted.
from __future__ import annotations

from collections.abc import Collection
from typing import Final

AHEAD: Final = 1
"""Tasks whose input is fetched while the slots compute."""
HELD_PER_SLOT: Final = 4
"""One task computes, one is fetched ahead, and two outputs are being stored or reported."""
STOCK_US: Final = 250_000
INPUT_BYTES: Final = 1 << 20
"""A larger input counts as large."""
HELD_MAX: Final = 128
"""The cap on short tasks, reports in flight included. A lost worker costs each an attempt."""


class TaskStock:
    """Costs are in us; 0: not measured yet. `unfinished_us`: those of the tasks that still need a
    slot. `held`: the number of all tasks, those whose output is being stored or reported too."""

    def __init__(self, slots: int) -> None:
        self.slots = slots  # that the models with tasks can use
        self._last_us = 0

    def free(self, unfinished_us: Collection[int], held: int) -> int:
        """How many more tasks to ask for now."""
        room = self._room(unfinished_us, held)
        # Half of a stock of short tasks is used up before the next request.
        return room if len(unfinished_us) <= self.slots or room >= len(unfinished_us) else 0

    def has_spare(self, unfinished_us: Collection[int]) -> bool:
        """Whether a task is taken even if none was asked for."""
        return len(unfinished_us) <= self.slots + AHEAD

    def take(self, cost_us: int, unfinished_us: Collection[int], held: int, *, fetches: int) -> bool:
        """Whether there is room for this task, which the scheduler has sent. `fetches`: the bytes
        of its input, if that is not here yet."""
        # One more than was asked for: the scheduler may know of an end before this worker does.
        if len(unfinished_us) > self.slots + AHEAD and fetches > INPUT_BYTES:
            self._last_us = 0  # until a task is taken, ask for no more of such
            return False
        self._last_us = cost_us
        return self.has_spare(unfinished_us) or self._room(unfinished_us, held) > 0

    def _room(self, unfinished_us: Collection[int], held: int) -> int:
        usual = min(self.slots + AHEAD - len(unfinished_us), HELD_PER_SLOT * self.slots - held)
        short = 0
        if 0 < self._last_us * HELD_PER_SLOT <= STOCK_US and all(unfinished_us):
            left_us = STOCK_US * self.slots - sum(unfinished_us)
            short = min(left_us // self._last_us, HELD_MAX - held)
        return max(0, usual, short)
