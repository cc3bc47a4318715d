# Decides how many tasks a worker requests from the scheduler.
#
# Rule 1: A worker holds one task per slot, and one more whose input is prefetched. Other tasks wait
#         at the scheduler, where any worker may take them.
# Rule 2: It holds more short tasks, up to PREFETCH_US of measured work per slot. Otherwise the
#         round trip to the scheduler would take longer than the tasks.
# Rule 3: Inputs take space in the cache, so rule 1 alone limits tasks with large, uncached inputs.
# Rule 4: A lease beyond these limits is declined. The next poll does not list it, so it is returned
#         and no attempt is counted.
# Rule 5: Splits of several models take turns, so for these, rule 1 applies to each model by itself.
from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

PREFETCH_TASKS: Final = 1
"""Tasks whose input is fetched while the slots compute."""
HELD_PER_SLOT: Final = 4
"""One task computes, one is fetched ahead, and two outputs are being stored or reported."""
PREFETCH_US: Final = 250_000
LARGE_INPUT_BYTES: Final = 1 << 20
HELD_MAX: Final = 128
"""The cap on short tasks, reports in flight included. A lost worker costs each an attempt."""
SPLIT_MODELS_MAX: Final = 4
"""So many models' splits take turns on a worker. Each split has a copy of its input on the disk."""


class TaskPrefetch:
    """Costs are in us; 0: not measured yet. `unfinished_us`: those of the tasks that still need a
    slot. `held`: the number of all tasks, those whose output is being stored or reported too."""

    def __init__(self, slots: int) -> None:
        self.slots = slots  # the slots that the models with tasks can use
        self._last_us = 0

    def free(self, unfinished_us: Collection[int], held: int) -> int:
        """How many more tasks to ask for now."""
        room = self._room(unfinished_us, held)
        # Half of the prefetched short tasks are used up before the next request.
        return room if len(unfinished_us) <= self.slots or room >= len(unfinished_us) else 0

    def has_spare(self, unfinished_us: Collection[int]) -> bool:
        """Whether the worker accepts a task that it did not request."""
        return len(unfinished_us) <= self.slots + PREFETCH_TASKS

    def full_models(self, splits: Mapping[str, int], held: int) -> list[str] | None:
        """As in messages.Poll. `splits`: how many of each model still need a slot."""
        if not 0 < len(splits) <= SPLIT_MODELS_MAX or held >= HELD_PER_SLOT * self.slots * (len(splits) + 1):
            return None
        return [model for model, count in splits.items() if count >= self.slots + PREFETCH_TASKS]

    def take(self, cost_us: int, unfinished_us: Collection[int], held: int, *, fetch_bytes: int) -> bool:
        """Whether there is room for this leased task. `fetch_bytes`: its input size; 0 if
        cached."""
        # Allow one more than requested: the scheduler may learn of a task's end before this worker.
        if len(unfinished_us) > self.slots + PREFETCH_TASKS and fetch_bytes > LARGE_INPUT_BYTES:
            self._last_us = 0  # prefetch no more until a task is accepted
            return False
        self._last_us = cost_us
        return self.has_spare(unfinished_us) or self._room(unfinished_us, held) > 0

    def _room(self, unfinished_us: Collection[int], held: int) -> int:
        usual = min(self.slots + PREFETCH_TASKS - len(unfinished_us), HELD_PER_SLOT * self.slots - held)
        short = 0
        if 0 < self._last_us * HELD_PER_SLOT <= PREFETCH_US and all(unfinished_us):
            left_us = PREFETCH_US * self.slots - sum(unfinished_us)
            short = min(left_us // self._last_us, HELD_MAX - held)
        return max(0, usual, short)
