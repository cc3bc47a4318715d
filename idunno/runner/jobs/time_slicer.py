# Divides a model's process between online requests and job tasks.
#
# Rule 1: online requests go first. But a chunk of a task is due as soon as requests have had
#         REQUEST_RATIO times as long as the last chunk took.
# Rule 2: while there are requests, chunks are short. No request waits for longer than one chunk.
from __future__ import annotations

import math
from typing import Final

REQUEST_RATIO: Final = 9.0
"""Request time for each second of task time. So tasks always get a tenth of the time."""
CHUNK_S: Final = 0.25
"""About how long a chunk takes. A cancelled task ends after its current chunk."""
SHORT_CHUNK_S: Final = 0.02
LAST_CHUNK_RATIO: Final = 1.5
"""A task's last chunk may take this much longer. Tasks are about as long as chunks, so half of them
would end with a call of a few rows."""
RECENT_S: Final = 10.0
"""More requests are expected for this long after a request."""
LONE_S: Final = 1.0
"""The same after one that follows no other, as when a user tries the model before a job. Short
chunks can cost a pipeline a third of its speed."""


class TimeSlicer:
    """Times are from one monotonic clock."""

    def __init__(self) -> None:
        self._last_request_s = self._short_until_s = -math.inf
        self._due_s = -math.inf

    def on_request(self, now_s: float) -> None:
        is_lone = now_s - self._last_request_s >= RECENT_S
        self._last_request_s, self._short_until_s = now_s, now_s + (LONE_S if is_lone else RECENT_S)

    def on_chunk(self, took_s: float, now_s: float) -> None:
        self._due_s = now_s + REQUEST_RATIO * took_s

    def is_due(self, now_s: float) -> bool:
        """Whether the next chunk goes before requests that wait."""
        return now_s >= self._due_s

    def chunk_s(self, now_s: float) -> float:
        return SHORT_CHUNK_S if now_s < self._short_until_s else CHUNK_S
