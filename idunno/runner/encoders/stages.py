"""Encodes the results of a batch of requests for the next stage of an application."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

import numpy as np

from idunno.formats.typed_cells import JSON_NUMBERS
from idunno.formats.values import Values, as_columns, concatenate, count_of, of_columns, take
from idunno.ipc.inference import Output
from idunno.models import results
from idunno.models.signature import JSON
from idunno.runner.batching.request_batch import Batch
from idunno.runner.encoders.blocks import output_columns
from idunno.runner.encoders.json import JsonEncoder
from idunno.runner.interface.outputs import Column, Columns


class StageEncoder(JsonEncoder):
    """A JsonEncoder that also gives the batch a block for each request whose JSON loses a type, a
    NaN or an infinity."""

    def __init__(self, batch: Batch) -> None:
        super().__init__(batch)
        self._chunks: list[tuple[Sequence[int], Columns]] = []

    def add(self, positions: Sequence[int], columns: Columns) -> None:
        super().add(positions, columns)
        if len(self._batch.errors) < len(self._batch.rows):  # else they may be too large to keep
            self._chunks.append((positions, columns))

    def finish(self) -> tuple[list[Output], list[bytes]]:
        batch, (_, (lines,)) = self._batch, super().finish()
        has_nulls = b"null" in lines
        if has_nulls or not all(_is_plain(column) for _, columns in self._chunks for column in columns.values()):
            values, requests = self._good_rows(), (at for at in range(len(batch.rows)) if at not in batch.errors)
            for request, (first, last) in zip(requests, batch.spans(), strict=True):
                self._add_block(request, take(values, slice(first, last)), has_nulls=has_nulls)
        return [], [lines]

    def of_columns(self, columns: Columns) -> tuple[list[Output], list[bytes]]:
        self._add_block(0, of_columns(columns), has_nulls=True)
        return super().of_columns(columns)

    def _good_rows(self) -> Values:
        """The outputs of the requests without an error, in order."""
        values: Values = concatenate([of_columns(columns) for _, columns in self._chunks])
        positions, good = list(chain.from_iterable(some for some, _ in self._chunks)), self._batch.good_rows()
        if positions == good:
            return values
        places = {position: at for at, position in enumerate(positions)}
        return take(values, np.array([places[row] for row in good], np.int64))

    def _add_block(self, request: int, values: Values, *, has_nulls: bool) -> None:
        outputs = output_columns(as_columns(values), typed=True)
        if any(one.marks if one.type == JSON else has_nulls or one.type not in JSON_NUMBERS for one in outputs):
            self._batch.blocks[request] = results.encode(results.Block(0, count_of(values), outputs))


def _is_plain(column: Column) -> bool:
    """Whether it is plain at a glance that JSON has the types of this output."""
    if isinstance(column, np.ndarray):
        return results.type_name(column.dtype) in JSON_NUMBERS
    return set(map(type, column)) <= {str, int, float, bool}
