"""The lines of a model's log, and a ring of the newest ones."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

LINE_BYTES_MAX: Final = 4_000
LINE_END_BYTES: Final = 1_000
"""A longer line keeps its end, where a traceback that is logged as JSON has its exception."""
OVERHEAD_BYTES: Final = 200
"""What a line takes beyond its text."""


class Source(NamedTuple):
    """A process."""

    version: int
    process: int


class Line(NamedTuple):
    at_us: int  # unique on its node, and rising
    source: Source
    text: bytes

    @property
    def size(self) -> int:
        return len(self.text) + OVERHEAD_BYTES


class Ring:
    """The newest lines that fit into `bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.lines: deque[Line] = deque()
        self.size = 0
        self.dropped_us = 0  # of the newest line that it has dropped

    def extend(self, lines: Iterable[Line]) -> None:
        for line in lines:
            self.lines.append(line)
            self.size += line.size
        self.shrink(self._bytes_max)

    def shrink(self, size: int) -> None:
        while self.size > size:
            oldest = self.lines.popleft()
            self.size -= oldest.size
            self.dropped_us = oldest.at_us


def shortened(text: str) -> bytes:
    content = text.encode(errors="replace")
    if len(content) <= LINE_BYTES_MAX:
        return content
    return content[: LINE_BYTES_MAX - LINE_END_BYTES] + b" [cut] " + content[-LINE_END_BYTES:]


def size_of(lines: Iterable[Line]) -> int:
    return sum(line.size for line in lines)
