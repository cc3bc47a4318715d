# Divides a model's process between online requests and job tasks.
#
# Rule 1: online requests go first. But a chunk of a task is due as soon as requests have had
#         SHARE times as long as the last chunk took.
# Rule 2: while there are requests, chunks are short. No request waits for longer than one of them.
from __future__ import annotations

import math
from typing import Final

SHARE: Final = 9.0
"""Tasks get a tenth of the time, however many requests there are."""
CHUNK_S: Final = 0.25
"""About how long a chunk takes. A cancelled task ends after its current chunk."""
SHORT_CHUNK_S: Final = 0.02
RECENT_S: Final = 10.0
"""More requests are expected for this long after one."""


class Turns:
    """Times are from one monotonic clock."""

    def __init__(self) -> None:
        self._served_s = -math.inf
        self._due_s = -math.inf

    def served(self, now_s: float) -> None:
        self._served_s = now_s

    def worked(self, took_s: float, now_s: float) -> None:
        """A chunk has taken this long."""
        self._due_s = now_s + SHARE * took_s

    def is_due(self, now_s: float) -> bool:
        """Whether the next chunk goes before requests that wait."""
        return now_s >= self._due_s

    def chunk_s(self, now_s: float) -> float:
        return SHORT_CHUNK_S if now_s - self._served_s < RECENT_S else CHUNK_S
