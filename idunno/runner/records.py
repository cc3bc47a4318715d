# Converts JSON objects of plain values to a model's arrays, for all requests of a batch at once.
#
# Rule 1: the result is exactly that of the input readers (idunno/inputs). They get every other
#         body, and report the errors.
# Rule 2: the readers also decide which key is which column, once for each list of keys: they read
#         an object with these keys whose values are its positions.
from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import lru_cache
from operator import contains
from types import NoneType
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
import numpy as np

from idunno.base.errors import IdunnoError
from idunno.inputs.common.rows import Array, Budget, Chunk, Reader, Table
from idunno.inputs.common.values import cast
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.ipc.inference import ROWS_MAX
from idunno.models.signature import IMAGE, TEXT, Signature, TensorSpec, row_size, takes_raw

BYTES_MAX: Final = 100 * 1024
"""Beside the values of a larger body, opening a reader costs nothing."""
COLUMNS_MAX: Final = 10_000
"""No more fit into such a body."""
LAYOUTS_KEPT: Final = 32
_PLAIN: Final = frozenset((float, int, str, bool, NoneType))
_EXACT_MAX: Final = 2**53
"""Above it, an integer may be rounded differently on its way through float64."""
_begins_with_object: Final = re.compile(rb"\s*+\[?\s*+\{").match
_decode: Final = msgspec.json.Decoder().decode

Cells: TypeAlias = list[Any]
"""A row's values, in the order of the model's inputs."""


class Records(NamedTuple):
    """The rows of one request, and the reader's note."""

    rows: list[Cells]
    note: str


class RecordReader:
    """`open_json` opens a JSON document with the input readers."""

    def __init__(self, signature: Signature, open_json: Callable[[bytes], AbstractContextManager[Reader]]) -> None:
        self.signature, self._open_json = signature, open_json
        self._layout = lru_cache(LAYOUTS_KEPT)(self._find_layout)
        specs = signature.inputs if not takes_raw(signature) and all(map(_holds_columns, signature.inputs)) else ()
        cells = [spec for spec in specs for _ in range(row_size(spec) or 0)]
        self._types = list(map(_cell_types, cells))
        # Floats are most of a row, and `feeds` would convert each input by itself.
        self._floats = [spec for spec in specs if _is_float(spec)]
        self._float_cells = [at for at, spec in enumerate(cells) if _is_float(spec)]
        self._float_rows = [(spec.name, row_size(spec) or 0, (-1, *spec.row_shape)) for spec in self._floats]
        self._narrow = {spec.name: np.dtype(spec.type) for spec in self._floats if spec.type != "float64"}
        self._others = msgspec.structs.replace(signature, inputs=tuple(one for one in specs if not _is_float(one)))
        self._other_cells = [at for at, spec in enumerate(cells) if not _is_float(spec)]

    def records(self, body: memoryview, kind: str) -> Records | None:
        """None: the body is not one object, or a list of objects with equal keys, whose values
        plainly have the model's types."""
        if not self._types or kind not in ("", "json") or len(body) > BYTES_MAX or not _begins_with_object(body):
            return None
        try:
            value = _decode(body)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return None
        objects = value if type(value) is list else [value]
        if len(objects) > ROWS_MAX or (kind and b"\n" in bytes(body).strip()):  # it may pass for damaged JSON Lines
            return None
        keys, rows = tuple(objects[0]), []
        if (layout := self._layout(keys, objects is value)) is None:
            return None
        positions, note = layout
        for one in objects:
            if type(one) is not dict or tuple(one) != keys or not _PLAIN.issuperset(map(type, one.values())):
                return None
            cells = list(map(list(one.values()).__getitem__, positions))
            if not all(map(contains, self._types, map(type, cells))):
                return None
            rows.append(cells)
        return Records(rows, note)

    def group(self, rows: Sequence[Cells]) -> Group | None:
        """None: a value does not fit its input's type."""
        arrays = self._float_arrays(rows) if self._floats else {}
        if arrays is None:
            return None
        if self._other_cells:
            table = Table([[row[at] for at in self._other_cells] for row in rows])
            groups, bad = feeds(Chunk(range(len(rows)), table), self._others)
            if bad:
                return None
            arrays |= groups[0].rows
            arrays = {spec.name: arrays[spec.name] for spec in self.signature.inputs}
        return Group(range(len(rows)), arrays, {})

    def _float_arrays(self, rows: Sequence[Cells]) -> dict[str, Array] | None:
        if self._other_cells:
            rows = [list(map(row.__getitem__, self._float_cells)) for row in rows]
        try:
            table = np.array(rows, np.float64)  # null becomes NaN
        except OverflowError:
            return None
        arrays, first = {}, 0
        for name, size, shape in self._float_rows:
            arrays[name] = table[:, first] if len(shape) == 1 else table[:, first : first + size].reshape(shape)
            first += size
        if self._narrow and (np.abs(table) >= _EXACT_MAX).any():
            return None
        for name, dtype in self._narrow.items():
            if (narrow := cast(arrays[name], dtype)) is None:
                return None
            arrays[name] = narrow
        return arrays

    def _find_layout(self, keys: tuple[str, ...], is_listed: bool) -> tuple[list[int], str] | None:
        """The position of each of the model's cells among these keys, and the reader's note. None:
        such an object is not one row."""
        probe = {key: position for position, key in enumerate(keys)}
        try:
            with self._open_json(msgspec.json.encode([probe] if is_listed else probe)) as source:
                rows, note = source.read(0, source.count(), Budget()).rows, source.note
        except (IdunnoError, OSError):  # the readers report it for the body itself
            return None
        if not isinstance(rows, list) or len(rows) != 1:
            return None
        (row,) = rows
        positions = list(row.values()) if isinstance(row, dict) else row if isinstance(row, list) else [row]
        is_row = len(positions) == len(self._types) and all(type(one) is int for one in positions)
        return (positions, note) if is_row else None


def _holds_columns(spec: TensorSpec) -> bool:
    return spec.batch_axis is not None and spec.meaning != IMAGE and 0 < (row_size(spec) or 0) <= COLUMNS_MAX


def _is_float(spec: TensorSpec) -> bool:
    return spec.type.startswith("float")


def _cell_types(spec: TensorSpec) -> frozenset[type]:
    """The values that are converted alike, whatever the other rows hold."""
    if _is_float(spec):
        return frozenset((float, int, NoneType))
    return frozenset((str, NoneType) if spec.type == TEXT else (bool,) if spec.type == "bool" else (int,))
