# Decides whether a disk is so fast that the event loop itself can wait for its syncs.
#
# Rule 1: handing a sync to a thread costs five context switches and a wait for the GIL, which is
#         longer than the sync itself on a good disk. So the loop waits for a fast disk, and a
#         thread waits for any other.
# Rule 2: the times of the last LOOK_BACK syncs decide whether the disk is fast now.
# Rule 3: a disk may become slow at any time. After a sync that held up the loop for more than
#         SLOW_S, the loop does not wait for the disk again until RESTS times as long has passed. So
#         slow syncs take at most a fiftieth of the loop's time, whatever the disk does.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

LOOK_BACK: Final = 32
FAST_S: Final = 0.001
FAST_MIN: Final = 8
"""At least this many of the last syncs must take less than FAST_S. The others may have waited for
the CPU, not for the disk."""
SLOW_S: Final = 0.02
"""None of the last syncs may take longer than this, a seventh of a heartbeat."""
RESTS: Final = 50
"""See rule 3. Work that is done in slices may take ten times as much of the loop's time."""
BYTES_MAX: Final = 256 * 1024
"""The most that the loop writes with one sync. More than this takes long on any disk."""


class SyncLatency:
    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.clock_s = clock_s
        self._took = deque[float](maxlen=LOOK_BACK)
        self._not_before_s = clock_s()
        self._fast = self._slow = 0  # how many of those in `_took` were fast, and slow

    def is_fast(self) -> bool:
        return (
            self._fast >= FAST_MIN
            and not self._slow
            and len(self._took) == LOOK_BACK
            and self.clock_s() >= self._not_before_s
        )

    def took(self, seconds: float, *, on_loop: bool) -> None:
        """Note how long a sync took, from the call to its return."""
        if len(self._took) == LOOK_BACK:
            self._count(self._took[0], -1)
        self._took.append(seconds)
        self._count(seconds, 1)
        if on_loop and seconds > SLOW_S:
            self._not_before_s = self.clock_s() + RESTS * seconds

    def _count(self, seconds: float, by: int) -> None:
        if seconds < FAST_S:
            self._fast += by
        elif seconds > SLOW_S:
            self._slow += by
