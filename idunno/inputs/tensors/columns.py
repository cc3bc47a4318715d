# Converts the columns of an Arrow table to a model's input tensors, without a Python object for
# each cell.
#
# Rule 1: rows that do not convert as a whole are read again, cell by cell (feeds.py). Both paths
#         give the same arrays.
# Rule 2: a matrix is column-major. So each column is copied in one piece, and trees read it as is.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from idunno.inputs.common import values
from idunno.inputs.common.rows import Array, ArrowRows, Budget, Chunk, Converted, Layer, Reader
from idunno.inputs.tensors.feeds import cell_slices, flat_shape
from idunno.models.signature import TEXT, Signature, TensorSpec


class Tensors(Layer):
    """A Reader for a model of numbers and strings."""

    def __init__(self, source: Reader, signature: Signature) -> None:
        super().__init__(source)
        self._signature = signature

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        chunk = self.source.read_arrow(first, last, budget)
        if isinstance(chunk.rows, ArrowRows):
            arrays = input_arrays(chunk.rows.table.columns, self._signature, self._convert)
            if arrays is not None:
                return Chunk(chunk.ids, Converted(arrays, {}, chunk.rows.all_text), chunk.kept, self.origin)
            chunk = self.source.read(first, first + len(chunk.ids), budget)
        return Chunk(chunk.ids, chunk.rows, chunk.kept, self.origin)

    def _convert(self, column: Any, spec: TensorSpec) -> Array | None:
        return _strings(column, None if self._signature.nulls else "") if spec.type == TEXT else _numbers(column, spec)


def input_arrays(
    columns: Sequence[Any], signature: Signature, convert: Callable[[Any, TensorSpec], Array | None]
) -> dict[str, Array] | None:
    """The model's inputs from the columns of a table. None: `convert` cannot give one of them its
    input's type, or they do not fit."""
    found: dict[str, Array] = {}
    specs = signature.inputs
    try:
        for spec, part in zip(specs, cell_slices(len(columns), specs), strict=True):
            cells = [convert(one, spec) for one in columns[part]]
            if spec.batch_axis is None or not cells or any(one is None for one in cells):
                return None
            shape = values.fit(flat_shape(len(cells)), spec)
            found[spec.name] = np.stack(cells).T.reshape(len(columns[0]), *shape)  # type: ignore[arg-type]
    except values.RowError:
        return None
    return found


def _numbers(column: Any, spec: TensorSpec) -> Array | None:
    import pyarrow as pa

    if pa.types.is_boolean(column.type):
        column = column.cast(pa.uint8())
    if not (pa.types.is_integer(column.type) or pa.types.is_floating(column.type)):
        return None
    array = column.to_numpy()  # floats, if a value is missing
    if array.dtype.kind == "f" and not spec.type.startswith("float") and np.abs(array).max() >= 2**53:
        return None  # it may have been rounded
    return values.cast(array, values.type_of(spec))


def _strings(column: Any, null: str | None) -> Array | None:
    """Each distinct string is one object. `null` stands for a missing one."""
    import pyarrow as pa

    column = column.combine_chunks()
    if column.type in (pa.string(), pa.large_string()):
        column = column.dictionary_encode()
    if not pa.types.is_dictionary(column.type) or column.type.value_type not in (pa.string(), pa.large_string()):
        return None
    words = np.array([*(null if word is None else word for word in column.dictionary.to_pylist()), null], object)
    return words[column.indices.cast(pa.int64()).fill_null(-1).to_numpy()]  # type: ignore[no-any-return]
