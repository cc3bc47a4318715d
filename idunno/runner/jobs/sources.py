"""The open inputs of a model's process."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, TypeAlias

import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import Budget, Chunk, Layer, Reader
from idunno.inputs.formats import open_source
from idunno.ipc.control import SOURCES_MAX, Count, Run, Skipped, Survey
from idunno.models import options
from idunno.models.plans import Plan
from idunno.models.signature import Signature, row_size

InThread: TypeAlias = Callable[[Callable[[], Any]], Any]
"""Runs slow work that does not need the model. Online requests are served meanwhile."""


class Sources:
    def __init__(self, in_thread: InThread) -> None:
        self._in_thread = in_thread
        self._open: dict[tuple[str, str, str, bytes], Reader] = {}  # least recently used first

    def open(self, request: Survey | Count | Run, signature: Signature, rules: str, plan: Plan) -> Reader:
        key = (request.path, request.kind, rules, request.options)
        source = self._open.pop(key, None)
        if source is None:
            while len(self._open) >= SOURCES_MAX:
                self._open.pop(next(iter(self._open))).close()
            chosen = options.decode(request.options)
            source = self._in_thread(
                lambda: open_source(*key[:2], rules=rules, signature=signature, options=chosen, plan=plan)
            )
        self._open[key] = source
        return source

    def close(self) -> None:
        while self._open:
            self._open.popitem()[1].close()


def read_chunk(source: Reader, first: int, last: int, budget: Budget) -> Chunk:
    chunk = source.read(first, last, budget)
    if not chunk.ids:
        raise InvalidArgument(f"the input ends before row {first} of the task")
    return chunk


def read_chunks(source: Reader, rows: range, budget: Budget) -> Iterator[Chunk]:
    first = rows.start
    while first < rows.stop:
        chunk = read_chunk(source, first, rows.stop, budget)
        first += len(chunk.ids)
        yield chunk


def row_width(plan: Plan, signature: Signature) -> int:
    """The values that the model gets for each row."""
    return len(plan.schema) if plan.schema else sum(row_size(spec) or 1 for spec in signature.inputs)


class Skipping(Layer):
    """A Reader whose chunks name the rows that are not for this model."""

    def __init__(self, source: Reader, skipped: Skipped) -> None:
        super().__init__(source)
        self._first = skipped.first
        self._bits = np.unpackbits(np.frombuffer(skipped.bits, np.uint8))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        chunk = self.source.read(first, last, budget)
        bits = self._bits[first - self._first :][: len(chunk.ids)]
        return replace(chunk, skipped=frozenset(np.flatnonzero(bits).tolist()))
