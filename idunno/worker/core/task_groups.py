# Groups short tasks, so that a process runs them in one request.
#
# Rule 1: a request wakes the process, and its response wakes the agent. For a task of a millisecond
#         that costs as much as the work. So a short task is grouped with others that wait for a
#         slot, up to GROUP_US of measured work in all.
# Rule 2: a task that fails in a group is computed again on its own.
# Rule 3: the last ones in the queue are taken, and no more than this slot's share: the other slots
#         continue with the first ones meanwhile.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

GROUP_US: Final = 20_000
"""Short enough that a task of another model, or one that is cancelled, notices nothing."""
GROUP_MAX: Final = 32


class Task(Protocol):
    @property
    def cost_us(self) -> int: ...


def grouped_with[T: Task](first: Task, queued: Sequence[T], slots: int) -> list[T]:
    """The tasks to group with `first`. `queued`: tasks of its kind that wait for a slot."""
    left_us, found = GROUP_US - first.cost_us, list[T]()
    if not first.cost_us:
        return found
    for task in reversed(queued[-min(GROUP_MAX, len(queued) // slots) :] if len(queued) >= slots else ()):
        left_us -= task.cost_us
        if not task.cost_us or left_us < 0:
            break
        found.append(task)
    return found[::-1]
