"""The part of a response's body that no event has taken yet."""

from __future__ import annotations

from collections import deque
from typing import Final

SHARED_BYTES_MIN: Final = 4096
"""Smaller chunks are copied together, since an object for each would cost more than its bytes."""


class Unsent:
    """A queue of bytes. It refers to large chunks, which many responses may have in common."""

    __slots__ = ("_chunks", "_tail", "size")

    def __init__(self) -> None:
        self.size = 0
        self._chunks: deque[memoryview] | None = None  # most responses need none
        self._tail = bytearray()  # the small chunks after those

    def add(self, chunk: bytes) -> None:
        self.size += len(chunk)
        if len(chunk) < SHARED_BYTES_MIN:
            self._tail += chunk
            return
        if self._chunks is None:
            self._chunks = deque()
        if self._tail:
            self._chunks.append(memoryview(self._tail))
            self._tail = bytearray()
        self._chunks.append(memoryview(chunk))

    def take(self, limit: int) -> bytes | memoryview:
        """Remove and return the first bytes. A part of one large chunk is not copied."""
        if not self._chunks and self.size <= limit:
            data, self.size = bytes(self._tail), 0
            self._tail.clear()
            return data
        missing = min(limit, self.size)
        self.size -= missing
        parts = []
        while missing:
            parts.append(self._take_part(missing))
            missing -= len(parts[-1])
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _take_part(self, limit: int) -> bytes | memoryview:
        if not self._chunks:
            part = bytes(self._tail[:limit])
            del self._tail[:limit]
            return part
        chunk = self._chunks.popleft()
        if len(chunk) > limit:
            self._chunks.appendleft(chunk[limit:])
        return chunk[:limit]
