"""Encodes the results of a task, as JSON Lines or as columns (models/results.py)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, Protocol

import msgspec
import numpy as np

from idunno.base.errors import ModelFailed
from idunno.inputs.common.rows import RowId
from idunno.models import results
from idunno.models.block_joiner import BlockJoiner
from idunno.models.results import Block, OutputColumn
from idunno.models.signature import JSON
from idunno.runner.encoders.json import ENCODE_ERRORS
from idunno.runner.interface.model import Results
from idunno.runner.interface.outputs import Column, json_rows, to_json

LINES_AT_ONCE: Final = 1024
"""Each output is briefly a Python value. More of them overflow the CPU cache."""


class Encoder(Protocol):
    """For the chunks of one task, in order. Its methods give the bytes to store."""

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterable[bytes]: ...

    def finish(self) -> Iterable[bytes]: ...


class BlockEncoder:
    """An Encoder."""

    def __init__(self, *, columnar: bool) -> None:
        self._columnar, self._joiner = columnar, BlockJoiner()

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterator[bytes]:
        """`first`: the first row's number. `kept`: an Arrow table, or None. Raises ModelFailed."""
        step, good = results.BLOCK_ROWS_MAX if self._columnar else LINES_AT_ONCE, 0
        for at in range(0, len(ids), step):
            some = ids[at : at + step]
            errors = {row - at: one.error for row, one in found.errors.items() if at <= row < at + step}
            count = len(some) - len(errors)
            columns = {name: column[good : good + count] for name, column in found.columns.items()} if count else {}
            good += count
            with _model_errors():
                if not self._columnar:
                    yield results.json_lines(some, json_rows(columns), errors)
                    continue
                outputs = output_columns(columns)
                block = Block(first + at, len(some), outputs, errors, [] if isinstance(some, range) else list(some))
                yield from map(results.encode, self._joiner.add(block, None if kept is None else kept.slice(at, step)))

    def finish(self) -> Iterator[bytes]:
        """Raises ModelFailed."""
        with _model_errors():
            yield from map(results.encode, self._joiner.flush())


@contextmanager
def _model_errors() -> Iterator[None]:
    try:
        yield
    except ENCODE_ERRORS as error:
        raise ModelFailed(f"an output cannot be written as JSON: {error}") from error


def output_columns(columns: Mapping[str, Column]) -> list[OutputColumn]:
    """Raises ModelFailed."""
    with _model_errors():
        return [_output(name, column) for name, column in columns.items()]


def _output(name: str, column: Column) -> OutputColumn:
    if isinstance(column, np.ndarray) and column.dtype.name in results.CODES and column.size:
        data = column.astype(column.dtype.newbyteorder("<"), copy=False).tobytes()
        return OutputColumn(name, column.dtype.name, list(column.shape[1:]), data)
    return OutputColumn(name, JSON, [], msgspec.json.encode(column, enc_hook=to_json))
