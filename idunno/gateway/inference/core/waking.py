"""The wait of a queue for a version that sleeps (`config --sleep-after`).

Rule 1: requests stay in the queue, while the node has one holder load it (node/gateway/wakes.py).
        So none is lost with a node that fails during the load.
Rule 2: the time of a wake does not count against their timeouts, up to the version's `wake_s`.
        A wake that leads to no process is repeated after a growing pause, which does count.
Rule 3: the node is asked again until it responds, since a message in either direction may be lost.
"""

from __future__ import annotations

import math
from typing import Final

from idunno.gateway.inference.core.queue import Queue
from idunno.gateway.inference.core.replicas import LOAD_PAUSE_S
from idunno.gateway.inference.core.request import InferenceRequest

GRACE_S: Final = 1.0
"""After `wake_s`, the holder has this long to report what it waited for."""
ASK_AGAIN_S: Final = 2.0
PAUSE_MAX_S: Final = 1.0
REFUSED_S: Final = 120.0
"""A request that has waited so long fails when all holders refuse. Each may first wait for memory,
so the pauses alone would take very long to use up its timeout."""


class Waking:
    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._since: float | None = None  # of a pending wake: the time before it is settled
        self._next_at = self._ended_at = -math.inf
        self._pause_s = 0.0

    @property
    def is_pending(self) -> bool:
        return self._since is not None

    @property
    def is_repeated(self) -> bool:
        """Whether the pending wake has followed closely on another."""
        return self._pause_s > 0

    def ask_if_due(self, now: float) -> bool:
        """Returns whether the node is to be asked now. A wake is pending then."""
        if now < self._next_at or not self._queue.prune():
            return False
        if self._since is None:
            self._since = now
            if now - self._ended_at > 2 * PAUSE_MAX_S:
                self._pause_s = 0.0
        self._next_at = now + ASK_AGAIN_S
        return True

    def postpone(self, now: float, due: float = 0.0, wake_s: float = math.inf) -> list[InferenceRequest]:
        """Move the requests' deadlines by the time that the wake has taken since the last call.
        Returns the late ones: their deadline is `due`, or they have waited beyond `wake_s`."""
        late: list[InferenceRequest] = []
        if (since := self._since) is not None:
            self._since, limit_s = now, wake_s + GRACE_S
            for request in self._queue.prune():
                request.postpone(since, now)
                if request.deadline <= due or request.wake_waited_s > limit_s:
                    late.append(request)
        return late

    def end(self, now: float) -> None:
        if self.is_pending:
            self.postpone(now)
            self._pause_s = min(max(LOAD_PAUSE_S, 2 * self._pause_s), PAUSE_MAX_S)
            self._since, self._ended_at, self._next_at = None, now, now + self._pause_s
