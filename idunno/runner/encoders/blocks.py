"""Encodes the results of a task, as JSON Lines or as columns (models/results.py)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, Protocol

import numpy as np

from idunno.base.errors import ModelFailed
from idunno.formats import typed_cells
from idunno.formats.values import as_list
from idunno.inputs.common.rows import RowId
from idunno.models import results
from idunno.models.block_joiner import BlockJoiner
from idunno.models.results import Block, OutputColumn
from idunno.models.signature import type_name
from idunno.runner.encoders.json import ENCODE_ERRORS
from idunno.runner.encoders.tensors import is_uniform
from idunno.runner.interface.model import Results
from idunno.runner.interface.outputs import Column, json_rows

LINES_AT_ONCE: Final = 1024
"""Each output is briefly a Python value. More of them overflow the CPU cache."""


class Encoder(Protocol):
    """For the chunks of one task, in order. Its methods give the bytes to store."""

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterable[bytes]: ...

    def finish(self) -> Iterable[bytes]: ...


class BlockEncoder:
    """The Encoder of stored results, and of those for a later stage. Its arguments are Options."""

    def __init__(self, *, columnar: bool, typed: bool = False) -> None:
        self._columnar, self._typed, self._joiner = columnar, typed, BlockJoiner()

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
                outputs = output_columns(columns, typed=self._typed)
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


def output_columns(columns: Mapping[str, Column], *, typed: bool = False) -> list[OutputColumn]:
    """The outputs of a block. `typed`: lists keep what JSON lacks. Raises ModelFailed."""
    with _model_errors():
        return [_output(name, column, typed) for name, column in columns.items()]


def _output(name: str, column: Column, typed: bool) -> OutputColumn:
    if typed and isinstance(column, list) and isinstance(column[0], np.ndarray | np.number) and is_uniform(column):
        column = np.array(column)  # the rows of several calls
    if isinstance(column, np.ndarray) and (kind := type_name(column.dtype)) in results.CODES and column.size:
        data = column.astype(f"<{results.CODES[kind]}", copy=False).tobytes()
        return OutputColumn(name, kind, list(column.shape[1:]), data)
    return typed_cells.encode(name, as_list(column), typed=typed)
