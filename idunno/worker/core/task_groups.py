# Short tasks that a process answers in one request.
#
# Rule 1: a request wakes the process up, and its answer the agent. For a task of a millisecond that
#         costs as much as its work. So a short task takes others along that wait for a slot,
#         GROUP_US of measured work in all.
# Rule 2: what was taken along unsuccessfully is computed as if nothing had happened.
# Rule 3: the last ones in the queue are taken, and no more than this slot's share: the other slots
#         go on with the first ones meanwhile.
from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, TypeVar

GROUP_US: Final = 20_000
"""Short enough that a task of another model, or one that is cancelled, notices nothing."""
GROUP_MAX: Final = 32


class Task(Protocol):
    @property
    def cost_us(self) -> int: ...


T = TypeVar("T", bound=Task)


def taken_along(first: Task, queued: Sequence[T], slots: int) -> list[T]:
    """The tasks that `first` takes along. `queued`: those that wait for a slot and are of its
    kind."""
    left_us, found = GROUP_US - first.cost_us, list[T]()
    if not first.cost_us:
        return found
    for task in reversed(queued[-min(GROUP_MAX, len(queued) // slots) :] if len(queued) >= slots else ()):
        left_us -= task.cost_us
        if not task.cost_us or left_us < 0:
            break
        found.append(task)
    return found[::-1]
