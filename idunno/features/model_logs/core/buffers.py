"""What a node has in memory of its models' logs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from idunno.features.model_logs.core.errors import Error, Errors
from idunno.features.model_logs.core.lines import Line, Ring, Source, shortened

MODEL_BYTES_MAX: Final = 512 * 1024
"""Some 2,000 lines, which fit into one response."""
NODE_BYTES_MAX: Final = 16 * 1024 * 1024
"""For the newest lines of all models, and again for their errors."""


class Buffers:
    """The newest lines and the errors of each model. When the node's room for either is full, the
    model that has the most gives way."""

    def __init__(self) -> None:
        self.last_us = 0
        self._rings: dict[str, Ring] = {}
        self._errors: dict[str, Errors] = {}
        self._ring_bytes = self._error_bytes = 0

    def ring(self, model: str) -> Ring:
        return self._rings.get(model) or Ring(0)

    def errors(self, model: str) -> list[Error]:
        return list(self._errors.get(model, ()))

    def stamp(self, source: Source, texts: Iterable[str], now_ms: int) -> list[Line]:
        """The texts as lines, each later than all before."""
        first_us = max(self.last_us + 1, 1000 * now_ms)
        lines = [Line(at_us, source, shortened(text)) for at_us, text in enumerate(texts, first_us)]
        self.last_us = first_us + len(lines) - 1
        return lines

    def add_lines(self, model: str, lines: Iterable[Line]) -> None:
        ring = self._rings.setdefault(model, Ring(MODEL_BYTES_MAX))
        self._ring_bytes -= ring.size
        ring.extend(lines)
        self._ring_bytes += ring.size
        while self._ring_bytes > NODE_BYTES_MAX:
            largest = max(self._rings.values(), key=lambda one: one.size)
            self._ring_bytes -= largest.size
            largest.shrink(largest.size // 2)
            self._ring_bytes += largest.size

    def add_errors(self, model: str, errors: Iterable[Error]) -> None:
        for error in errors:
            kept = self._errors.setdefault(model, Errors())
            self._error_bytes -= kept.size
            kept.put(error)
            self._error_bytes += kept.size
        while self._error_bytes > NODE_BYTES_MAX:
            largest = max(self._errors.values(), key=lambda one: one.size)
            self._error_bytes -= largest.size
            largest.shrink()
            self._error_bytes += largest.size

    def forget(self, model: str) -> None:
        self._ring_bytes -= self._rings.pop(model, Ring(0)).size
        self._error_bytes -= self._errors.pop(model, Errors()).size
