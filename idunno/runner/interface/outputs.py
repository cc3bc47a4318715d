"""A model's outputs: split by row, with labels, and as JSON values."""

from __future__ import annotations

from typing import Any, TypeAlias

import numpy as np

from idunno.base.errors import ModelFailed
from idunno.formats.typed_cells import JSON_NUMBERS, to_json
from idunno.inputs.common.rows import Array
from idunno.models.signature import JSON, TEXT, Signature, TensorSpec, row_size, type_name

Column: TypeAlias = Array | list[Any]
"""An output, with a part for each row."""
Columns: TypeAlias = dict[str, Column]
"""By output name. A sole unnamed output is called ""."""


def split_rows(result: Any, name: str, axis: int | None, rows: int) -> list[Any]:
    """An output split into `rows` parts. Raises ModelFailed if it has another number of rows."""
    if axis is None:
        return [result] * rows
    if isinstance(result, np.ndarray):
        if result.ndim > axis and result.shape[axis] == rows:
            return list(np.moveaxis(result, axis, 0))
        shown = f"has shape {list(result.shape)}"
    elif isinstance(result, list):  # a sequence: scikit-learn's probabilities by class
        if len(result) == rows:
            return result
        shown = f"is a sequence of {len(result)} items"
    else:
        shown = "is neither a tensor nor a sequence"
    raise ModelFailed(
        f"output {name} {shown} for {rows} rows, but axis {axis} should be its batch axis: specify the "
        "axis in the model's .toml, below [[outputs]]: batch_axis = 1, or false if a call has one output"
    )


def by_row(result: Any, name: str, axis: int | None, rows: int) -> Column:
    """The same as `split_rows`, as one array if it can be."""
    if isinstance(result, np.ndarray) and axis == 0 and result.shape[:1] == (rows,):
        return result
    return split_rows(result, name, axis, rows)


def top_labels(parts: Column, spec: TensorSpec, signature: Signature) -> list[Any]:
    """The top labels of an output that has a value for each label, per row or per token."""
    labels, count = signature.labels, signature.top_k

    def named(values: Array) -> list[Any]:
        if values.ndim > 1:
            return [named(part) for part in values]
        first = np.argsort(-values, kind="stable")[:count]
        return [{"label": labels[i], "score": values[i].item()} for i in first]

    results = []
    for part in parts:
        if isinstance(part, dict) and len(part) == len(labels):
            # Classes that are named by the labels are matched by name. Others are in sorted order,
            # as in scikit-learn's classes_.
            part = np.array([part[name] for name in (labels if part.keys() == set(labels) else sorted(part))])
        if isinstance(part, np.ndarray) and row_size(spec) == part.size == len(labels):
            part = part.reshape(-1)
        fits = isinstance(part, np.ndarray) and part.shape[-1:] == (len(labels),)
        results.append(named(part) if fits else to_json(part))
    return results


def json_rows(columns: Columns) -> list[Any]:
    """Each row's JSON value: the sole unnamed output, or an object."""
    listed = [one if isinstance(one, list) and is_plain(one) else to_json(one) for one in columns.values()]
    if list(columns) == [""]:
        return listed[0]
    if len(listed) == 2:  # usually a label and its probabilities; this takes a quarter of the time
        one, other = columns
        return [{one: value, other: more} for value, more in zip(*listed, strict=True)]
    return [dict(zip(columns, row, strict=True)) for row in zip(*listed, strict=True)]


def json_row(columns: Columns, row: int) -> Any:
    return json_rows({name: column[row : row + 1] for name, column in columns.items()})[0]


def as_one(columns: Columns) -> Column:
    """The sole unnamed output, or an object for each row."""
    if list(columns) == [""]:
        return columns[""]
    return [dict(zip(columns, parts, strict=True)) for parts in zip(*columns.values(), strict=True)]


def is_plain(column: Column) -> bool:
    """Whether it is plain at a glance that JSON has the types of this output."""
    if isinstance(column, np.ndarray):
        return type_name(column.dtype) in JSON_NUMBERS
    return set(map(type, column)) <= {str, int, float, bool}


def as_tensor(column: Column) -> Column:
    """The column as one array, if it has numbers of one shape."""
    if isinstance(column, np.ndarray) or isinstance(column[0], str | dict):
        return column
    try:
        # As objects first: numpy would convert numbers beside a string to strings.
        cells = np.asarray(column, object).reshape(-1)
        numbers = all(isinstance(cell, int | float | np.number | np.bool_) for cell in cells)
        array = np.asarray(column) if numbers else cells
    except (ValueError, OverflowError):  # parts of different shapes
        return column
    return array if array.dtype.kind in "biuf" else column


def spec_of(name: str, column: Column, *, fixed: bool) -> TensorSpec:
    """The spec of such an output. `fixed`: inputs have a fixed shape, so outputs may too."""
    tensor = as_tensor(column)
    if isinstance(tensor, np.ndarray):
        return TensorSpec(name, tensor.dtype.name, (None, *(n if fixed else None for n in tensor.shape[1:])), 0)
    return TensorSpec(name, TEXT if all(isinstance(one, str) for one in column) else JSON, (None,), 0)
