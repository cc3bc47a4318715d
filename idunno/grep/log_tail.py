# The last lines of this process's log, in memory, until they are copied to
# other nodes.
#
# Rule: adding a line never waits. If lines come faster than they are sent, the oldest are dropped.
from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

TAIL_BYTES_MAX: Final = 256 * 1024
"""About 1,500 lines. It fits into the body of one call, and a new holder begins with all of it."""


class LogTail:
    """Any thread may add lines. They are numbered from 0; `run` differs for each process."""

    def __init__(self, run: int) -> None:
        self.run = run
        self.end = 0
        """The number of the next line."""
        self.wake: Callable[[], object] | None = None
        """It is called for the next line, in the thread that adds it, and then forgotten."""
        self._lines: deque[bytes] = deque()
        self._bytes = 0
        self._lock = threading.RLock()  # a signal handler or a finaliser may log while it is held

    def add(self, line: bytes) -> None:
        """`line` ends with its only line feed."""
        with self._lock:
            self._lines.append(line)
            self._bytes += len(line)
            self.end += 1
            while self._bytes > TAIL_BYTES_MAX:
                self._bytes -= len(self._lines.popleft())
            wake, self.wake = self.wake, None
        if wake is not None:
            wake()

    def since(self, number: int) -> tuple[int, list[bytes]]:
        """The lines from `number` on that are still here, after the number of the first of them."""
        with self._lock:
            oldest = self.end - len(self._lines)
            first = max(number, oldest)
            return first, list(islice(self._lines, first - oldest, None))
