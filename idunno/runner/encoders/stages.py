"""Encodes the results of a batch of requests for the next stage of an application."""

from __future__ import annotations

from collections.abc import Sequence

from idunno.formats.typed_cells import JSON_NUMBERS
from idunno.formats.values import Values, as_columns, count_of, of_columns, take
from idunno.ipc.inference import Output
from idunno.models import results
from idunno.models.signature import JSON
from idunno.runner.batching.joining import Part, good_parts, join
from idunno.runner.batching.request_batch import Batch
from idunno.runner.encoders.blocks import output_columns
from idunno.runner.encoders.json import JsonEncoder
from idunno.runner.interface.model import Results
from idunno.runner.interface.outputs import Columns, is_plain


class StageEncoder(JsonEncoder):
    """A JsonEncoder that also gives the batch a block for each request whose JSON loses a type, a
    NaN or an infinity."""

    def __init__(self, batch: Batch) -> None:
        super().__init__(batch)
        self._parts: list[Part] = []

    def add(self, positions: Sequence[int], columns: Columns) -> None:
        super().add(positions, columns)
        if len(self._batch.errors) < len(self._batch.rows):  # else they may be too large to keep
            self._parts.append((positions, Results(columns)))

    def finish(self) -> tuple[list[Output], list[bytes]]:
        batch, (_, (lines,)) = self._batch, super().finish()
        has_nulls = b"null" in lines
        if has_nulls or not all(is_plain(column) for _, found in self._parts for column in found.columns.values()):
            values = of_columns(join(list(good_parts(batch, self._parts))).columns)
            requests = (at for at in range(len(batch.rows)) if at not in batch.errors)
            for request, (first, last) in zip(requests, batch.spans(), strict=True):
                self._add_block(request, take(values, slice(first, last)), has_nulls=has_nulls)
        return [], [lines]

    def of_columns(self, columns: Columns) -> tuple[list[Output], list[bytes]]:
        self._add_block(0, of_columns(columns), has_nulls=True)
        return super().of_columns(columns)

    def _add_block(self, request: int, values: Values, *, has_nulls: bool) -> None:
        outputs = output_columns(as_columns(values), typed=True) if count_of(values) else []
        if any(one.marks if one.type == JSON else has_nulls or one.type not in JSON_NUMBERS for one in outputs):
            self._batch.blocks[request] = results.encode(results.Block(0, count_of(values), outputs))
