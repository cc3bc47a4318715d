# Converts JSON objects of plain values to a model's inputs: tensors for all requests of a batch
# at once, or a DataFrame for each. It also converts lists whose items are not objects.
#
# Rule 1: the result is exactly that of the input readers (idunno/inputs). They get every other
#         body, and report the errors.
# Rule 2: the readers also decide which key is which column, once for each list of keys: they read
#         an object with these keys whose values are its positions.
# Rule 3: most clients send one object with the same keys each time. Once keys have repeated, a
#         typed decoder is tried first, which checks and orders the values in C.
from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import lru_cache, reduce
from operator import contains, or_
from types import NoneType
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
import numpy as np

from idunno.base.errors import IdunnoError
from idunno.inputs.common.rows import Array, Budget, Chunk, Converted, Reader, Table
from idunno.inputs.common.values import as_read, cast
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tables.objects import rows as rows_of_document
from idunno.inputs.tables.schemas import to_array
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.ipc.inference import ROWS_MAX
from idunno.models.signature import (
    IMAGE,
    TEXT,
    Column,
    Signature,
    TensorSpec,
    row_size,
    takes_files,
    takes_frame,
    takes_raw,
)

BYTES_MAX: Final = 100 * 1024
"""Beside the values of a larger body, opening a reader costs nothing."""
COLUMNS_MAX: Final = 10_000
"""No more fit into such a body."""
PROBES_KEPT: Final = 32
TYPED_KEYS_MAX: Final = 1000
"""A typed decoder searches its fields for each key."""
_PLAIN: Final = frozenset((float, int, str, bool, NoneType))
_COLUMN_TYPES: Final = {
    float: Column("", "float64"),
    int: Column("", "int64"),
    str: Column("", TEXT),
    bool: Column("", "bool"),
}
_EXACT_MAX: Final = 2**53
"""Above it, an integer may be rounded differently on its way through float64."""
_begins_with_object: Final = re.compile(rb"\s*+\[?\s*+\{").match
_begins_with_list: Final = re.compile(rb"\s*+\[(?!\s*+\{)").match
_decode: Final = msgspec.json.Decoder().decode

Cells: TypeAlias = Sequence[Any]
"""A row's values, in the order of the model's inputs."""


class Records(NamedTuple):
    """The rows of one request, and the reader's note."""

    rows: list[Cells]
    note: str
    columns: tuple[str, ...]  # of a DataFrame


class RecordReader:
    """`open_json` opens a JSON document with the input readers."""

    def __init__(self, signature: Signature, open_json: Callable[[bytes], AbstractContextManager[Reader]]) -> None:
        self.signature, self._open_json = signature, open_json
        self._probe = lru_cache(PROBES_KEPT)(self._read_probe)
        self._decoder_of = lru_cache(PROBES_KEPT)(self._make_decoder)
        self._decoder: msgspec.json.Decoder[Any] | None = None
        self._last_keys: tuple[str, ...] = ()
        specs = signature.inputs if not takes_raw(signature) and all(map(_holds_columns, signature.inputs)) else ()
        cells = [spec for spec in specs for _ in range(row_size(spec) or 0)]
        self._types = list(map(_cell_types, cells))
        # Floats are most of a row, and `feeds` would convert each input by itself.
        self._floats = [spec for spec in specs if _is_float(spec)]
        self._float_cells = [at for at, spec in enumerate(cells) if _is_float(spec)]
        self._float_rows = [
            (spec.name, row_size(spec) or 0, (-1, *filter(None, spec.row_shape))) for spec in self._floats
        ]
        self._narrow = {spec.name: np.dtype(spec.type) for spec in self._floats if spec.type != "float64"}
        self._others = msgspec.structs.replace(signature, inputs=tuple(one for one in specs if not _is_float(one)))
        self._other_cells = [at for at, spec in enumerate(cells) if not _is_float(spec)]

    def records(self, body: memoryview, kind: str) -> Records | None:
        """For a model of tensors. None: the values do not plainly have the model's types."""
        if self._decoder is not None and not kind and len(body) <= BYTES_MAX:
            try:
                values = msgspec.structs.astuple(self._decoder.decode(body))
                return Records([values[: len(self._types)]], "", ())
            except (msgspec.MsgspecError, UnicodeDecodeError):
                self._decoder = None
        found = self._read(body, kind) if self._types else None
        if found is None or len(found.rows[0]) != len(self._types):
            return None
        for cells in found.rows:
            if not all(map(contains, self._types, map(type, cells))):
                return None
        return found

    def alone(self, body: memoryview, kind: str) -> tuple[Group, str] | None:
        """The rows of a request that is not converted with others, and the reader's note. None:
        the readers must look at it."""
        if takes_frame(self.signature):
            return self._frame(body, kind)
        return None if takes_files(self.signature) else self._list(body, kind)

    def _list(self, body: memoryview, kind: str) -> tuple[Group, str] | None:
        """A list of valid rows of one shape, none of which is an object."""
        value = _decoded(body, kind) if _begins_with_list(body) else None
        if not value or dict in map(type, value):
            return None
        found = rows_of_document(value, as_read(self.signature))
        if len(found) > ROWS_MAX:
            return None
        groups, bad = feeds(Chunk(range(len(found)), found), self.signature)
        return (groups[0], "") if len(groups) == 1 and not bad else None

    def _frame(self, body: memoryview, kind: str) -> tuple[Group, str] | None:
        """None: a column's type is declared, or is not that of each of its values."""
        found = None if self.signature.schema else self._read(body, kind)
        if found is None:
            return None
        columns: dict[str | int, Any] = {}
        for name, cells in zip(found.columns, zip(*found.rows, strict=True), strict=True):
            first, *others = set(map(type, cells))
            if others or first not in _COLUMN_TYPES or (first is int and max(map(abs, cells)) > _EXACT_MAX):
                return None
            columns[name] = to_array(list(cells), _COLUMN_TYPES[first])
        frame: Any = Frame(columns, len(found.rows))
        return Group(range(len(frame)), {self.signature.inputs[0].name: frame}, {}), found.note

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

    def _read(self, body: memoryview, kind: str) -> Records | None:
        """None: the body is not one object of plain values, or a list of them with equal keys."""
        if not _begins_with_object(body) or (value := _decoded(body, kind)) is None:
            return None
        objects = value if type(value) is list else [value]
        if len(objects) > ROWS_MAX:
            return None
        keys = tuple(objects[0])
        for one in objects:
            if type(one) is not dict or tuple(one) != keys or not _PLAIN.issuperset(map(type, one.values())):
                return None
        if (probe := self._probe(keys, objects is value)) is None:
            return None
        if keys == self._last_keys and objects is not value and self._types:
            self._decoder = self._decoder_of(keys)
        self._last_keys = keys
        rows: list[Cells] = [list(map(list(one.values()).__getitem__, probe.rows[0])) for one in objects]
        return Records(rows, probe.note, probe.columns)

    def _make_decoder(self, keys: tuple[str, ...]) -> msgspec.json.Decoder[Any] | None:
        """A decoder of objects with exactly these keys, whose first fields are the model's columns.
        None if the order of the keys matters, which it would not check."""
        columns = self._column_keys(keys)
        if len(keys) > TYPED_KEYS_MAX or len(columns) != len(self._types) or columns != self._column_keys(keys[::-1]):
            return None
        unused = [key for key in keys if key not in columns]
        names = {f"field_{at}": key for at, key in enumerate(columns + unused)}
        unions = [reduce(or_, types) for types in self._types + [_PLAIN] * len(unused)]
        fields = list(zip(names, unions, strict=True))
        try:
            return msgspec.json.Decoder(msgspec.defstruct("Row", fields, rename=names, forbid_unknown_fields=True))
        except ValueError:  # a key has a character that JSON escapes, or feeds two columns
            return None

    def _column_keys(self, keys: tuple[str, ...]) -> list[str]:
        """The key of each of the model's columns. Empty if the readers object, or have a note."""
        probe = self._probe(keys, False)
        return [] if probe is None or probe.note else [keys[position] for position in probe.rows[0]]

    def _read_probe(self, keys: tuple[str, ...], is_listed: bool) -> Records | None:
        """Read an object whose values are their positions. None: it is not one row."""
        probe = {key: position for position, key in enumerate(keys)}
        try:
            with self._open_json(msgspec.json.encode([probe] if is_listed else probe)) as source:
                rows, note = source.read(0, source.count(), Budget()).rows, source.note
        except (IdunnoError, OSError):  # the readers report it for the body itself
            return None
        if isinstance(rows, Converted) and not rows.bad:
            (frame,) = rows.arrays.values()
            rows = [{name: column.item() for name, column in frame.columns.items()}] if len(frame) == 1 else []
        if not isinstance(rows, list) or len(rows) != 1:
            return None
        (row,) = rows
        positions = list(row.values()) if isinstance(row, dict) else row if isinstance(row, list) else [row]
        if set(map(type, positions)) != {int}:
            return None
        return Records([positions], note, tuple(row) if isinstance(row, dict) else ())


def _decoded(body: memoryview, kind: str) -> Any:
    """The value of a small JSON document. None: the readers must look at it."""
    if kind not in ("", "json") or len(body) > BYTES_MAX:
        return None
    if kind and b"\n" in bytes(body).strip():  # it may pass for damaged JSON Lines
        return None
    try:
        return _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None


def _holds_columns(spec: TensorSpec) -> bool:
    return spec.batch_axis is not None and spec.meaning != IMAGE and 0 < (row_size(spec) or 0) <= COLUMNS_MAX


def _is_float(spec: TensorSpec) -> bool:
    return spec.type.startswith("float")


def _cell_types(spec: TensorSpec) -> frozenset[type]:
    """The values that are converted alike, whatever the other rows hold."""
    if _is_float(spec):
        return frozenset((float, int, NoneType))
    return frozenset((str, NoneType) if spec.type == TEXT else (bool,) if spec.type == "bool" else (int,))
