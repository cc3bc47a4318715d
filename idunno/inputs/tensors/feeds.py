# Converts rows to the arrays for a model's inputs.
#
# Rule 1: the rows of one array or table are converted together, and one by one only if that fails.
#         Both paths give the same arrays.
# Rule 2: an invalid row becomes a Bad.
# Rule 3: a missing string becomes the model's marker for it, and in delimited text so do pandas' NA
#         markers. Without a marker it is NaN for a model with `nulls`, and else the empty string.
from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from unicodedata import normalize

import msgspec
import numpy as np

from idunno.formats.detection import HEAD_BYTES, kind_of_bytes
from idunno.inputs.common import values
from idunno.inputs.common.cells import BOOLEANS, keeps_strings, map_distinct
from idunno.inputs.common.fields import with_field_names
from idunno.inputs.common.rows import Array, ArrowRows, Bad, Chunk, Converted, EncodedImage, Origin, Table
from idunno.inputs.common.values import RowError
from idunno.inputs.images.preprocessing import preprocess
from idunno.inputs.tables.typed import frame_of
from idunno.inputs.tensors import raw_inputs
from idunno.models.columns import MISSING_MARKERS
from idunno.models.signature import DEFAULT, IMAGE, TEXT, Signature, TensorSpec, row_size, takes_frame, takes_raw

ORIGIN: Final = "(origin)"
"""The key in `Group.shared` of the input's Origin, for a model with `training`. JSON has none."""
_INTEGER: Final = re.compile(r"(-?\d+)(\.0+)?")
_JSON: Final = Origin()
SKIPPED: Final = Bad("goes to another model of the application, or has failed in an earlier one")


class Group(msgspec.Struct, frozen=True):
    """Rows whose parts have the same shapes, so that they can be run together."""

    indices: Sequence[int]  # the rows' positions in the chunk
    rows: dict[str, Any]  # by input: one row for each index, on axis 0; for a DataFrame, a Frame
    shared: dict[str, Array]  # by input without a batch axis: the value that all rows share

    @property
    def count(self) -> int:
        return len(self.indices)

    def take(self, positions: Sequence[int]) -> Group:
        """A copy of these rows, numbered from 0."""
        rows = {name: array[list(positions)] for name, array in self.rows.items()}
        return Group(range(len(positions)), rows, self.shared)

    def without(self, indices: Collection[int]) -> Group:
        """A copy of the other rows, which keep their indices."""
        positions = [at for at, index in enumerate(self.indices) if index not in indices]
        return Group([self.indices[at] for at in positions], self.take(positions).rows, self.shared)

    def slice(self, first: int, last: int) -> Group:
        """A view of these rows, numbered from 0."""
        rows = {name: array[first:last] for name, array in self.rows.items()}
        return Group(range(len(self.indices[first:last])), rows, self.shared)

    def arrays(self, specs: Sequence[TensorSpec]) -> Mapping[str, Any]:
        """The values of all inputs, with or without a batch axis."""
        if not self.shared or len(self.rows) == len(specs):
            return self.rows
        return {spec.name: (self.shared if spec.batch_axis is None else self.rows)[spec.name] for spec in specs}


def feeds(chunk: Chunk, signature: Signature) -> tuple[list[Group], dict[int, Bad]]:
    """The rows of `chunk` as arrays, and the invalid rows by position."""
    read_as = values.as_read(signature)
    groups, bad = _feeds(chunk, read_as)
    if chunk.skipped:
        groups = [rest for group in groups if (rest := group.without(chunk.skipped)).count]
        bad = bad | dict.fromkeys(chunk.skipped, SKIPPED)
    for spec, as_read in zip(signature.inputs, read_as.inputs, strict=True) if read_as is not signature else ():
        for group in groups if as_read is not spec else ():
            with suppress(RowError):  # then it does hold categories
                numbers = values.read(group.rows[spec.name].tolist(), spec)
                if np.array_equal(numbers, numbers.round(), equal_nan=True):  # 1.10 may be a category too
                    group.rows[spec.name] = numbers
    return groups, bad


def _feeds(chunk: Chunk, signature: Signature) -> tuple[list[Group], dict[int, Bad]]:
    rows = chunk.rows
    assert not isinstance(rows, ArrowRows), "readers convert them"
    if takes_frame(signature) and not isinstance(rows, Converted):
        rows = frame_of(rows.rows if isinstance(rows, Table) else list(rows), signature)
    if isinstance(rows, Converted):
        every = range(len(chunk.ids))
        good = [index for index in every if index not in rows.bad] if rows.bad else every
        groups, bad = [Group(good, dict(rows.arrays), {})] if good else [], rows.bad
    elif takes_raw(signature):
        items = rows.rows if isinstance(rows, Table) else rows
        if signature.schema or signature.unions:
            items = with_field_names(items, signature, chunk.origin)
        if (signature.route or signature.validated) and chunk.origin is not None:
            items = raw_inputs.as_bodies(items, signature)
        indices, array, bad = raw_inputs.read(items, signature)
        groups = [Group(indices, {signature.inputs[0].name: array}, {})] if indices else []
    else:
        groups, bad = _convert(rows, signature)
    markers = MISSING_MARKERS if isinstance(rows, Table | Converted) and rows.all_text else frozenset(("",))
    is_empty_null = signature.nulls and chunk.origin is not None and chunk.origin.is_text
    for spec in signature.inputs:
        if (
            spec.missing is not None
            or spec.numbers
            or spec.truths
            or spec.bare
            or (spec.type == TEXT and signature.nulls)
        ):
            respell = partial(_respell, markers=markers, spec=spec, is_empty_null=is_empty_null)
            for group in groups:
                arrays = group.shared if spec.batch_axis is None else group.rows
                array = arrays[spec.name]
                cells = array.reshape(-1).tolist()
                if array.dtype != object or not keeps_strings(respell, cells):
                    arrays[spec.name] = np.fromiter(map_distinct(respell, cells), object, len(cells)).reshape(
                        array.shape
                    )
    if signature.training is not None and chunk.origin is not None:
        for group in groups:
            group.shared[ORIGIN] = np.array(chunk.origin)
    return groups, bad


def origin_of(shared: Mapping[str, Array]) -> Origin:
    return shared[ORIGIN].item() if ORIGIN in shared else _JSON


def _respell(cell: object, markers: Collection[str], spec: TensorSpec, *, is_empty_null: bool) -> object:
    """A cell without table formatting, and with the model's spelling of missing values, integers (1
    or 1.0) and booleans."""
    if not isinstance(cell, str):
        return cell if cell is not None else math.nan if spec.missing is None else spec.missing
    if spec.bare:
        cell = normalize("NFC", cell.strip())
        if cell.startswith('="') and cell.endswith('"'):  # so that Excel keeps the zeros of 01067
            cell = cell[2:-1]
    if spec.missing is not None and cell in markers:
        return spec.missing
    if is_empty_null and not cell:
        return math.nan
    if spec.truths and cell.lower() in BOOLEANS:
        return spec.truths[BOOLEANS[cell.lower()]]
    if spec.numbers and (found := _INTEGER.fullmatch(cell)):
        return found[1] + spec.numbers.removeprefix("1")
    return cell


def _convert(rows: Array | Table | Iterable[object], signature: Signature) -> tuple[list[Group], dict[int, Bad]]:
    specs = signature.inputs
    if isinstance(rows, Table):
        return _convert_table(rows, signature)
    if isinstance(rows, np.ndarray | list) and len(rows):
        arrays = _convert_all(rows, specs)
        if arrays is not None:
            return [Group(range(len(rows)), arrays, {})], {}
    return _convert_each(enumerate(rows), signature)


def _convert_table(table: Table, signature: Signature) -> tuple[list[Group], dict[int, Bad]]:
    specs = signature.inputs
    indices = [index for index, row in enumerate(table.rows) if not isinstance(row, Bad)]
    good = [row for row in table.rows if not isinstance(row, Bad)]
    if good and len(set(map(len, good))) == 1:
        arrays = _convert_columns(good, signature, all_text=table.all_text)
        if arrays is not None:
            bad = {index: row for index, row in enumerate(table.rows) if isinstance(row, Bad)}
            return [Group(indices, arrays, {})], bad
    return _convert_each(((index, _split_cells(row, specs)) for index, row in enumerate(table.rows)), signature)


def _convert_columns(
    rows: Sequence[Sequence[object]], signature: Signature, *, all_text: bool
) -> dict[str, Array] | None:
    """Rows of one length for all inputs; None if each must be inspected."""
    found: dict[str, Array] = {}
    specs = signature.inputs
    try:
        for spec, part in zip(specs, cell_slices(len(rows[0]), specs), strict=True):
            cells = rows if len(specs) == 1 else [row[part] for row in rows]
            as_is = values.text_cells(spec, signature)
            array = None if spec.batch_axis is None else values.table(cells, spec, as_is, all_text=all_text)
            if array is None:
                return None
            found[spec.name] = array.reshape(len(rows), *values.fit(flat_shape(array.shape[1]), spec))
    except RowError:
        return None
    return found


def _split_cells(row: Sequence[object] | Array | Bad, specs: Sequence[TensorSpec]) -> object:
    """A table's cells as a value for each input."""
    if isinstance(row, Bad):
        return row
    try:
        parts = cell_slices(len(row), specs)
    except RowError as error:
        return Bad(str(error))
    cells = [row[part] if flat_shape(part.stop - part.start) else row[part.start] for part in parts]
    return {spec.name: cell for spec, cell in zip(specs, cells, strict=True)}


def flat_shape(width: int) -> tuple[int, ...]:
    """One cell is a value, more are a list."""
    return () if width == 1 else (width,)


def cell_slices(width: int, specs: Sequence[TensorSpec]) -> list[slice]:
    """Which cells of a row belong to which input. One input may take any number."""
    sizes = [row_size(spec) for spec in specs]
    rest = width - sum(size or 0 for size in sizes)
    if sizes.count(None) > 1 or rest < 0 or (rest and None not in sizes):
        raise RowError(f"has {width} values, the model's inputs are {', '.join(map(str, specs))}")
    parts: list[slice] = []
    first = 0
    for size in sizes:
        parts.append(slice(first, first + (rest if size is None else size)))
        first = parts[-1].stop
    return parts


def _convert_all(rows: Array | list[object], specs: Sequence[TensorSpec]) -> dict[str, Array] | None:
    """Rows of one shape for all inputs; None if each must be inspected."""
    parts: list[Array | list[object]] = [rows]
    if isinstance(rows, list) and isinstance(rows[0], dict):
        names = {spec.name for spec in specs}
        if not all(isinstance(row, dict) and row.keys() == names for row in rows):
            return None
        parts = [[row[spec.name] for row in rows] for spec in specs]  # type: ignore[index]
    if len(parts) != len(specs):
        return None
    found: dict[str, Array] = {}
    for part, spec in zip(parts, specs, strict=True):
        array = None if spec.batch_axis is None else _stack(part, spec)
        if array is None:
            return None
        try:
            found[spec.name] = array.reshape(len(rows), *values.fit(array.shape[1:], spec))
        except RowError:
            return None
    return found


def _stack(rows: Array | list[object], spec: TensorSpec) -> Array | None:
    """Rows of one input as one array in its type; None if each must be inspected."""
    if spec.type == TEXT:
        if not isinstance(rows, list):
            return rows.astype(object) if rows.dtype.kind == "U" else None
        if not all(type(row) is str for row in rows):
            return None
        array: Array = np.empty(len(rows), object)
        array[:] = rows
        return array
    try:
        array = np.asarray(rows)
    except (ValueError, TypeError, OverflowError):
        return None
    return values.cast(array, values.type_of(spec)) if array.dtype.kind in "biuf" else None


def _convert_each(rows: Iterable[tuple[int, object]], signature: Signature) -> tuple[list[Group], dict[int, Bad]]:
    specs = signature.inputs
    bad: dict[int, Bad] = {}
    groups: dict[object, tuple[list[int], list[list[Array]]]] = {}
    for index, value in rows:
        try:
            parts = _split(value, specs)
            arrays = [_convert_row(part, spec, signature) for part, spec in zip(parts, specs, strict=True)]
        except RowError as error:
            bad[index] = Bad(str(error))
            continue
        indices, members = groups.setdefault(tuple(map(_group_key, arrays, specs)), ([], []))
        indices.append(index)
        members.append(arrays)
    found = []
    for indices, members in groups.values():
        columns = dict(zip(specs, zip(*members, strict=True), strict=True))
        stacked = {spec.name: np.stack(column) for spec, column in columns.items() if spec.batch_axis is not None}
        shared = {spec.name: column[0] for spec, column in columns.items() if spec.batch_axis is None}
        found.append(Group(indices, stacked, shared))
    return found, bad


def _group_key(array: Array, spec: TensorSpec) -> object:
    if spec.batch_axis is not None:
        return array.shape
    return array.shape, tuple(array.reshape(-1)) if array.dtype.kind == "O" else array.tobytes()


def _convert_row(value: object, spec: TensorSpec, signature: Signature) -> Array:
    """One row of an input. Raises RowError."""
    if type(value) is float and spec.type == "float64" and spec.shape == (None,) and spec.batch_axis == 0:
        return np.array(value)  # most cells of a table with a bad one, in a tenth of the time
    if spec.meaning == IMAGE and isinstance(value, str):
        with suppress(RowError):  # any other string gets the usual error
            if kind_of_bytes((content := raw_inputs.from_base64(value))[:HEAD_BYTES]) == "image":
                value = EncodedImage(content)
    if not isinstance(value, EncodedImage):
        return values.row(value, spec, values.text_cells(spec, signature))
    if signature.image is None:
        why = signature.sources.get(IMAGE, DEFAULT)
        raise RowError(f"is an image, the model's input is {spec}" if why == DEFAULT else f"is an image, and {why}")
    return preprocess(value.content, spec, signature.image)


def _split(value: object, specs: Sequence[TensorSpec]) -> list[object]:
    """A row's value, with one part for each input. Raises RowError."""
    if isinstance(value, Bad):
        raise RowError(value.error)
    if specs[0].meaning == IMAGE and (
        isinstance(value, bytes) or (isinstance(value, dict) and value.keys() == {"bytes", "path"})
    ):
        raise RowError(raw_inputs.NEEDS_COLUMN)
    names = [spec.name for spec in specs]
    if isinstance(value, Mapping):
        if all(name in value for name in names):
            return [value[name] for name in names]
        raise RowError(f"has fields {', '.join(map(str, value))}; the model's inputs are {', '.join(names)}")
    if len(names) == 1:
        return [value]
    if isinstance(value, list | np.ndarray) and len(value) and not isinstance(value[0], list | np.ndarray):  # a row
        return _split(_split_cells(value, specs), specs)
    what = "is an image" if isinstance(value, EncodedImage) else "has one value"
    raise RowError(f"{what}, the model's inputs are {', '.join(names)}: use an object with these names")
