# The open streams of a model's process: generators that the gateway advances one chunk at a time.
#
# Rule 1: a generator runs only during a step, on the thread that makes all calls of the model. So
#         the model's code needs no locks, and other requests run between two chunks.
# Rule 2: every generator is closed: at its end, on request, or when no step has come in time.
from __future__ import annotations

from collections import deque
from collections.abc import Generator
from dataclasses import dataclass
from typing import Final

from idunno.base.errors import Exhausted, ModelFailed

STREAMS_MAX: Final = 256
"""The limit of open streams in one process. Each may hold a model's state for its request."""


@dataclass(slots=True)
class _Stream:
    chunks: Generator[bytes, None, None]
    expires_s: float
    sequence: int = -1
    last_chunk: bytes = b""


class Streams:
    """Times are from one monotonic clock."""

    def __init__(self) -> None:
        self._open: dict[int, _Stream] = {}
        self._completed: deque[tuple[int, int]] = deque(maxlen=STREAMS_MAX)  # id and last step, for a retry

    def __len__(self) -> int:
        return len(self._open)

    def open(self, stream_id: int, chunks: Generator[bytes, None, None], now_s: float) -> None:
        """Raises Exhausted."""
        if len(self._open) >= STREAMS_MAX and stream_id not in self._open:
            raise Exhausted(f"the model's process has {STREAMS_MAX} open streams: try again later")
        self._open.setdefault(stream_id, _Stream(chunks, now_s))  # a retry continues the first attempt

    def chunk(self, stream_id: int, sequence: int, expires_s: float) -> bytes | None:
        """The chunk with this number; None: the stream is complete. Raises ModelFailed."""
        stream = self._open.get(stream_id)
        if stream is None and (stream_id, sequence) in self._completed:
            return None
        if stream is None or sequence - stream.sequence not in (0, 1):  # a late copy must not end it
            raise ModelFailed("the model's process has lost this stream: send the request again")
        del self._open[stream_id]  # it stays out if the generator ends or raises
        if sequence != stream.sequence:  # else its response was lost between two nodes
            stream.sequence, stream.last_chunk = sequence, next(stream.chunks, b"")
        if stream.last_chunk:
            stream.expires_s, self._open[stream_id] = expires_s, stream
        else:
            self._completed.append((stream_id, sequence))
        return stream.last_chunk or None

    def close(self, stream_id: int) -> None:
        if stream_id in self._open:
            self._open.pop(stream_id).chunks.close()

    def expire(self, now_s: float) -> None:
        """Close the streams of gateways that have gone."""
        for stream_id in [one for one, stream in self._open.items() if stream.expires_s < now_s]:
            self.close(stream_id)
