"""Encodes the results of a batch of requests as a line of JSON for each row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.errors import ModelFailed, TooLarge
from idunno.ipc.inference import Output
from idunno.runner.batching.request_batch import SIZE_HINT, Batch
from idunno.runner.interface.outputs import Columns, json_rows

RESPONSE_BYTES_MAX: Final = 256 * 1024 * 1024
ENCODE_ERRORS: Final = TypeError, ValueError, UnicodeEncodeError, RecursionError
"""What encoding raises for an output that JSON cannot represent."""
_JSON: Final = msgspec.json.Encoder()


class JsonEncoder:
    """It fails the requests whose outputs are too large, or are not JSON."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._values: list[object] = [None] * sum(batch.rows)
        self._sizes = [0] * len(batch.rows)

    def add(self, positions: Sequence[int], columns: Columns) -> None:
        """`positions`: of the rows that have an output."""
        for position, value in zip(positions, json_rows(columns), strict=True):
            self._values[position] = value
        if len(positions) < len(self._values):  # a single chunk is in memory already
            self._check_size(positions)

    def finish(self) -> tuple[list[Output], list[bytes]]:
        """The outputs of the requests without an error."""
        batch, values = self._batch, self._values
        try:
            return [], [_JSON.encode_lines([values[row] for row in batch.good_rows()] if batch.errors else values)]
        except ENCODE_ERRORS:
            for row in batch.good_rows():
                try:
                    _JSON.encode(values[row])
                except ENCODE_ERRORS as error:
                    batch.fail_request(row, ModelFailed, f"an output cannot be written as JSON: {error}")
            return [], [_JSON.encode_lines([values[row] for row in batch.good_rows()])]

    def of_columns(self, columns: Columns) -> tuple[list[Output], list[bytes]]:
        """Instead of `add` and `finish`, for outputs that belong to no row."""
        return [], [_JSON.encode_lines(json_rows(columns))]

    def _check_size(self, positions: Sequence[int]) -> None:
        batch = self._batch
        try:
            row_bytes = len(_JSON.encode(self._values[positions[0]]))
        except ENCODE_ERRORS:  # reported when all rows are encoded
            return
        for position in positions:
            self._sizes[batch.request_of(position)] += row_bytes
        for request, size in enumerate(self._sizes):
            if size > RESPONSE_BYTES_MAX and request not in batch.errors:
                first = sum(batch.rows[:request])
                self._values[first : first + batch.rows[request]] = [None] * batch.rows[request]
                batch.errors[request] = TooLarge(
                    f"the response is larger than {RESPONSE_BYTES_MAX >> 20} MiB: {SIZE_HINT}"
                )
