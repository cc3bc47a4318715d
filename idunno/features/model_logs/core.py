"""The newest lines that a node's models have printed."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

LINE_BYTES_MAX: Final = 4_000
MODEL_BYTES_MAX: Final = 512 * 1024
"""Some 2,000 lines, which fit into one response."""
NODE_BYTES_MAX: Final = 16 * 1024 * 1024
OVERHEAD_BYTES: Final = 200
"""What a line takes beyond its text."""
_REFUSAL: Final = "[Errno 1] Operation not permitted"


def with_hints(texts: Iterable[str]) -> Iterator[str]:
    """An app such as Flask's handles its exceptions itself, so only its log shows their cause."""
    for text in texts:
        yield text
        if _REFUSAL in text:
            yield "idunno: the sandbox refuses child processes, and connections without `--network PORT`"


class Source(NamedTuple):
    """A process."""

    version: int
    process: int


class Line(NamedTuple):
    at_us: int  # unique, and rising
    source: Source
    text: bytes

    @property
    def size(self) -> int:
        return len(self.text) + OVERHEAD_BYTES


@dataclass(slots=True)
class _Ring:
    lines: deque[Line] = field(default_factory=deque)
    size: int = 0
    dropped_us: int = 0  # of the newest line that it has dropped


class Buffers:
    """A ring for each model. If they fill the node's share, the longest silent one goes."""

    def __init__(self) -> None:
        self._rings: dict[str, _Ring] = {}
        self._size = self._last_us = 0

    def add(self, model: str, source: Source, texts: Iterable[str], now_ms: int) -> None:
        ring = self._rings[model] = self._rings.pop(model, _Ring())
        self._size -= ring.size
        for text in texts:
            self._last_us = max(self._last_us + 1, 1000 * now_ms)
            content = text.encode()
            content = content[:LINE_BYTES_MAX] + b" [cut]" if len(content) > LINE_BYTES_MAX else content
            ring.lines.append(line := Line(self._last_us, source, content))
            ring.size += line.size
            while ring.size > MODEL_BYTES_MAX:
                oldest = ring.lines.popleft()
                ring.size, ring.dropped_us = ring.size - oldest.size, oldest.at_us
        self._size += ring.size
        while self._size > NODE_BYTES_MAX:
            self._size -= self._rings.pop(next(iter(self._rings))).size

    def after(self, model: str, at_us: int) -> tuple[list[Line], bool]:
        """The later lines, and whether some of them have been dropped."""
        ring = self._rings.get(model) or _Ring()
        return [line for line in ring.lines if line.at_us > at_us], ring.dropped_us > at_us
