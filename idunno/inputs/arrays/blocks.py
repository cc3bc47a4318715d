"""Reads the outputs of one stage of an application as the input of the next (decision 65).

Columns go to the model whole. Irregular outputs, and those that do not fit the model, are read row
by row, with the rules and the errors of JSON values.
"""

from __future__ import annotations

import io
from functools import lru_cache
from itertools import repeat
from typing import Any, TypeGuard

import numpy as np

from idunno.base.errors import Corrupt, InvalidArgument
from idunno.formats.typed_cells import to_json, with_nulls
from idunno.formats.values import Values, as_list, concatenate, count_of, take, values_of
from idunno.inputs.arrays.typed_columns import as_numbers, pandas_column, python_value
from idunno.inputs.common import values as tensor_values
from idunno.inputs.common.column_matching import ColumnSpec, match_columns
from idunno.inputs.common.rows import HEAD_ROWS, Array, Bad, Budget, Chunk, Converted, NoRows, Origin, Reader
from idunno.inputs.tables import schemas
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tables.objects import Objects, TableRow
from idunno.inputs.tables.schemas import Evidence, Reading
from idunno.inputs.tables.typed import frame_of
from idunno.inputs.tensors.columns import input_arrays
from idunno.models import envelopes, results
from idunno.models.plans import Plan
from idunno.models.signature import (
    DATETIME,
    JSON,
    TEXT,
    Column,
    Signature,
    TensorSpec,
    takes_frame,
    takes_raw,
    type_name,
)


class BlockReader(Reader):
    """A Reader of blocks (models/results.py). It converts all rows at once, so that no type
    depends on how they are batched. Raises InvalidArgument."""

    def __init__(self, content: bytes, signature: Signature, want: ColumnSpec) -> None:
        self._signature, self._want = signature, want
        try:
            values = concatenate(list(map(values_of, results.blocks(io.BytesIO(content)))))
            self._count = count_of(values)
            if not self._count:
                raise NoRows
            values = _without_parameters(_by_column(values), signature)
            self._rows = self._frame(values) if takes_frame(signature) else self._inputs(values)
        except InvalidArgument:
            raise
        except (Corrupt, ValueError, TypeError, LookupError, ArithmeticError, RecursionError) as error:
            raise InvalidArgument(f"the outputs of the previous stage cannot be read: {error}") from error

    def count(self) -> int:
        return self._count

    def plan(self) -> Plan:
        """The columns of a DataFrame. Their missing values decide how code may be batched."""
        if not takes_frame(self._signature) or not isinstance(self._rows, Converted):
            return Plan()
        (frame,) = self._rows.arrays.values()
        nullable = bool(frame.missing_mask().any())
        return Plan(schema=tuple(Column(name, JSON, nullable=nullable) for name in frame.columns))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        ids, rows = range(first, min(last, self._count)), self._rows
        if not isinstance(rows, Converted):
            return Chunk(ids, rows[first:last], origin=self.origin)
        bad = {row - first: error for row, error in rows.bad.items() if row in ids}
        start = first - sum(row < first for row in rows.bad)
        arrays = {name: array[start : start + len(ids) - len(bad)] for name, array in rows.arrays.items()}
        return Chunk(ids, Converted(arrays, bad), origin=self.origin)

    def close(self) -> None:
        self._rows = []

    def _inputs(self, values: Values) -> Converted | Array | list[object]:
        """The rows for a model of tensors, or of any values."""
        signature = self._signature
        if isinstance(values, dict) and all(map(_has_numbers, values.values())) and not takes_raw(signature):
            objects = _objects_of_numbers(tuple(values), signature.inputs, self._want)
        else:
            head = as_list(take(values, slice(HEAD_ROWS if isinstance(values, list) else 1)))
            head = to_json(head)
            objects = Objects(list(map(TableRow, head)) if isinstance(values, dict) else head, signature, self._want)
        self.note = objects.note
        if takes_raw(signature):
            restore = with_nulls if signature.route or signature.stepwise else python_value
            return [objects.to_row(restore(row)) for row in as_list(values)]
        columns: list[Any] = [values[key] for key in objects.keys] if isinstance(values, dict) else [values]
        self._keep_types(columns)
        if len(columns) > 1 and all(_has_numbers(one) and one.dtype == columns[0].dtype for one in columns):
            columns = [np.array(columns).T]  # cast in one step
        if len(columns) == 1 and isinstance(columns[0], np.ndarray):
            if len(signature.inputs) == 1 and signature.inputs[0].type != TEXT:
                return np.require(columns[0], requirements="W")
            columns = list(columns[0].T) if columns[0].ndim == 2 else columns
        if (arrays := input_arrays(columns, signature, _tensor_column)) is not None:
            return Converted(arrays, {})
        return [objects.to_row(with_nulls(row)) for row in as_list(values)]

    def _frame(self, values: Values) -> Converted:
        """The rows for a model that takes a DataFrame."""
        declared = {column.name: column for column in self._signature.schema}
        if (columns := self._named(values, list(declared))) is None:
            return frame_of(python_value(as_list(values)), self._signature)
        self._keep_types(list(columns.values()))
        errors: dict[int, str] = {}
        arrays = {name: _frame_column(name, cells, declared.get(name), errors) for name, cells in columns.items()}
        frame = Frame(arrays, self._count)
        if errors:
            frame = frame[[row for row in range(self._count) if row not in errors]]
        return Converted({self._signature.inputs[0].name: frame}, {row: Bad(error) for row, error in errors.items()})

    def _named(self, values: Values, declared: list[str | int]) -> dict[Any, Values] | None:
        """The columns of the model's DataFrame. None: the rows are no such table."""
        names = self._want.names
        if isinstance(values, dict):
            if not names:
                return values
            columns = list(values.values())
            columns = [columns[at] for at in match_columns(list(values), self._want).indices]
        elif isinstance(values, np.ndarray):
            columns = list(values.swapaxes(0, 1)) if values.ndim > 1 else [values]
        elif any(isinstance(to_json(row), list | dict) for row in values):
            return None
        else:
            columns = [values]
        labels = names or (declared if len(declared) == len(columns) else range(len(columns)))
        return dict(zip(labels, columns, strict=True)) if len(labels) == len(columns) else None

    def _keep_types(self, columns: list[Values]) -> None:
        """Tell an estimator the precision of its columns, as a Parquet file does."""
        types = (type_name(one.dtype) if isinstance(one, np.ndarray) else "" for one in columns)
        self.origin = Origin(types=tuple(types))


@lru_cache(maxsize=16)
def _objects_of_numbers(names: tuple[str, ...], inputs: tuple[TensorSpec, ...], want: ColumnSpec) -> Objects:
    """The match of such columns to a model's tensors, which takes longer than a small model."""
    return Objects([TableRow.fromkeys(names, 0)], Signature("", inputs, ()), want)


def _has_numbers(column: Values) -> TypeGuard[Array]:
    return isinstance(column, np.ndarray) and column.ndim == 1


def _by_column(values: Values) -> Values:
    """The same rows, with columns for objects that have equal keys, and arrays for numbers."""
    if isinstance(values, list) and all(type(row) is dict and row and row.keys() == values[0].keys() for row in values):
        values = {key: [row[key] for row in values] for key in values[0]}
    if isinstance(values, dict):
        return {key: _by_column(column) for key, column in values.items()}
    numbers = as_numbers(values) if isinstance(values, list) else None
    return values if numbers is None else numbers


def _without_parameters(values: Values, signature: Signature) -> Values:
    """Drop the fields that the caller has passed as the model's parameters."""
    declared = [parameter.name for parameter in signature.parameters]
    if not declared or not isinstance(values, dict):
        return values
    passed = envelopes.parameter_fields([values], signature, declared)
    return {key: column for key, column in values.items() if key not in passed}


def _tensor_column(cells: Values, spec: TensorSpec) -> Array | None:
    """A column in the type of an input. None: each cell must be inspected."""
    if spec.type == TEXT:
        words = to_json(cells) if isinstance(cells, list) else []
        return np.array(words, object) if set(map(type, words)) == {str} else None
    return tensor_values.cast(cells, tensor_values.type_of(spec)) if _has_numbers(cells) else None


def _frame_column(name: str | int, values: Values, declared: Column | None, errors: dict[int, str]) -> Any:
    """A column in the type that the model declares, else in its own, else as pandas infers it.
    The cells that do not fit are added to `errors`."""
    own = values if _has_numbers(values) else pandas_column(as_list(values))
    if own is not None:
        if declared is None or declared.type in (JSON, str(own.dtype)):
            return own
        if declared.type == DATETIME and own.dtype.kind == "M" and not (declared.naive or declared.zone):
            return own
    cells, evidence = python_value(as_list(values)), Evidence(name, declared, Reading())
    evidence.add(zip(cells, repeat(1)))
    column, _ = evidence.column(len(cells))
    return schemas.to_array(schemas.values_of(cells, column, Reading(), errors), column)
