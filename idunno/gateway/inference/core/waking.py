"""The wait of a queue for a version that sleeps (`config --sleep-after`).

Rule 1: requests stay in the queue, while the node has one holder load it (node/gateway/wakes.py).
        So none is lost with a node that fails during the load.
Rule 2: the time of a wake does not count against their timeouts, up to the version's `wake_s`.
        The time in which all holders refuse does.
"""

from __future__ import annotations

import math
from typing import Final

from idunno.gateway.inference.core.queue import Queue
from idunno.gateway.inference.core.replicas import LOAD_PAUSE_S
from idunno.gateway.inference.core.request import InferenceRequest

GRACE_S: Final = 1.0
"""After `wake_s`, the holder has this long to report what it waited for."""


class Waking:
    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._since: float | None = None  # of a pending wake: the time before it is settled
        self._next_at = -math.inf

    @property
    def is_pending(self) -> bool:
        return self._since is not None

    def begin(self, now: float) -> bool:
        """Returns whether the node is to be asked now."""
        if self.is_pending or now < self._next_at:
            return False
        if not self._queue.requests():  # their clients have left
            self._queue.clear()
            return False
        self._since = now
        return True

    def postpone(self, now: float) -> None:
        """Move the requests' deadlines by the time that the wake has taken since the last call."""
        if self._since is not None:
            for request in self._queue.unfinished():
                request.postpone(self._since, now)
            self._since = now

    def end(self, now: float) -> None:
        self.postpone(now)
        self._since, self._next_at = None, now + LOAD_PAUSE_S

    def overdue(self, wake_s: float) -> list[InferenceRequest]:
        """The requests that have waited for longer than a wake may take."""
        return [request for request in self._queue.unfinished() if request.wake_s > wake_s + GRACE_S]
