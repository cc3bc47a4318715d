# Counts the bytes of all requests and responses in flight.
#
# Rule 1: a body of known length reserves all its bytes before it is read. Bodies with partial
#         reservations could deadlock.
from __future__ import annotations

from collections import deque
from collections.abc import Callable


class Memory:
    """A byte budget. Waiters are called in order as room becomes free."""

    def __init__(self, bytes_max: int) -> None:
        self.used = 0
        self._max = bytes_max
        self._waiting: deque[tuple[int, Callable[[], bool]]] = deque()

    @property
    def is_full(self) -> bool:
        return self.used > self._max

    @property
    def has_room_for_strangers(self) -> bool:
        return self.used < self._max // 4

    def is_half_free_without(self, size: int) -> bool:
        return self.used - size <= self._max // 2

    def take(self, size: int) -> bool:
        """Reserve `size` bytes if there is room. Returns whether there was."""
        used = self.used + size
        if self._waiting or (used > self._max and self.used):
            return False
        self.used = used
        return True

    def wait(self, size: int, on_granted: Callable[[], bool]) -> None:
        """`on_granted` is called when there is room. It returns False if it no longer needs it."""
        self._waiting.append((size, on_granted))

    def add(self, size: int) -> None:
        """Count bytes that are there already."""
        self.used += size

    def free(self, size: int) -> None:
        self.used -= size
        while self._waiting:
            size, on_granted = self._waiting[0]
            if self.used + size > self._max and self.used:
                break
            self._waiting.popleft()
            self.used += size
            if not on_granted():
                self.used -= size
