"""Encodes the results of a batch of requests as bytes, for clients that want tensors."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
import numpy as np

from idunno.formats.typed_cells import to_json
from idunno.inputs.common.rows import Array
from idunno.ipc.inference import Output
from idunno.models.signature import TensorSpec, type_name
from idunno.runner.batching.joining import Part, good_parts, join
from idunno.runner.batching.one_call import in_signature_order
from idunno.runner.batching.request_batch import Batch
from idunno.runner.interface.model import Results
from idunno.runner.interface.outputs import Column, Columns, as_tensor, json_rows

_encode_lines = msgspec.json.Encoder().encode_lines


class TensorEncoder:
    def __init__(self, batch: Batch, specs: Sequence[TensorSpec], added: Sequence[str] = ()) -> None:
        """`added`: the outputs that follow those of the signature."""
        self._batch, self._specs, self._added = batch, specs, added
        self._parts: list[Part] = []

    def add(self, positions: Sequence[int], columns: Columns) -> None:
        self._parts.append((positions, Results(columns)))

    def finish(self) -> tuple[list[Output], list[bytes]]:
        """The outputs of the requests without an error. Raises ModelFailed."""
        batch, names = self._batch, [spec.name for spec in self._specs] + list(self._added)
        if len(batch.errors) == len(batch.rows):
            return [], []
        columns = self._joined()
        if len(batch.rows) > 1 and any(map(_depends_on_all_rows, columns)):
            pairs = list(zip(names, columns, strict=True))
            return _encode((name, column[first:last]) for first, last in batch.spans() for name, column in pairs)
        return _encode(zip(names, columns, strict=True))

    def of_columns(self, columns: Columns) -> tuple[list[Output], list[bytes]]:
        """Instead of `add` and `finish`, for outputs that belong to no row."""
        names = [spec.name for spec in self._specs]
        if set(names) != set(columns):
            columns = dict.fromkeys(names, columns.get("", json_rows(columns)))
        return _encode((name, columns[name]) for name in names)

    def _joined(self) -> list[Column]:
        """Each output of the requests without an error."""
        parts = [(at, self._ordered(found.columns, len(at))) for at, found in good_parts(self._batch, self._parts)]
        if len(parts) == 1 and isinstance(parts[0][0], range):  # as usual
            return parts[0][1]
        numbered = [(at, Results({str(i): column for i, column in enumerate(columns)})) for at, columns in parts]
        return list(join(numbered).columns.values())

    def _ordered(self, columns: Columns, count: int) -> list[Column]:
        if not self._added:
            return in_signature_order(columns, self._specs, count)
        own = {name: column for name, column in columns.items() if name not in self._added}
        return in_signature_order(own, self._specs, count) + [columns[name] for name in self._added]


def _encode(columns: Iterable[tuple[str, Column]]) -> tuple[list[Output], list[bytes]]:
    encoded = [encode_output(name, column) for name, column in columns]
    return [output for output, _ in encoded], [content for _, content in encoded]


def _kind(part: Any) -> object:
    """Parts of one kind form an array. None: this part fits in no array."""
    if isinstance(part, str):
        return str
    return (part.shape, part.dtype) if isinstance(part, np.ndarray | np.generic) else None


def is_uniform(parts: list[Any]) -> bool:
    """Whether these rows of an output form one array."""
    kinds = set(map(_kind, parts))
    return len(kinds) == 1 and None not in kinds


def _depends_on_all_rows(column: Array | list[Any]) -> bool:
    """Whether some of the rows alone might be encoded with another type or shape."""
    return not (isinstance(column, np.ndarray) or is_uniform(column) or all(isinstance(one, dict) for one in column))


def encode_output(name: str, column: Array | list[Any]) -> tuple[Output, bytes]:
    """Encode an output from its rows. Without a uniform shape and type it becomes JSON."""
    if not isinstance(column, np.ndarray) and is_uniform(column):
        column = np.array(list(map(str, column)), object) if isinstance(column[0], str) else np.stack(column)
    column = as_tensor(column) if len(column) else column
    if not isinstance(column, np.ndarray):
        content = _encode_lines([[to_json(part)] for part in column])
        return Output(name, "json", [], len(content)), content
    shape = list(column.shape[1:])
    if column.dtype.kind in "biuf":
        content = column.astype(column.dtype.newbyteorder("<"), copy=False).tobytes()
        return Output(name, type_name(column.dtype), shape, len(content)), content
    content = _encode_lines(column.reshape(len(column), math.prod(shape)).tolist())
    return Output(name, "text", shape, len(content)), content
