# Splits a call's outputs by row.
#
# Rule 1: an output is a tensor, or a sequence or map of tensors. The signature specifies its batch
#         axis; an output without one belongs to the whole call.
from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeAlias

import numpy as np

from idunno.base.errors import ModelFailed
from idunno.inputs.common.rows import Array
from idunno.models.signature import Signature, TensorSpec, row_size

Column: TypeAlias = Array | list[Any]
"""An output, with a part for each row."""
Columns: TypeAlias = dict[str, Column]
"""By output name. A sole unnamed output is called ""."""


def split_rows(result: Any, spec: TensorSpec, rows: int) -> list[Any]:
    """An output split into `rows` parts. Raises ModelFailed if it has another number of rows."""
    if spec.batch_axis is None:
        return [result] * rows
    if isinstance(result, np.ndarray):
        if result.ndim > spec.batch_axis and result.shape[spec.batch_axis] == rows:
            return list(np.moveaxis(result, spec.batch_axis, 0))
        shown = f"has shape {list(result.shape)}"
    elif isinstance(result, list):  # a sequence: scikit-learn's probabilities by class
        if len(result) == rows:
            return result
        shown = f"is a sequence of {len(result)} items"
    else:
        shown = "is neither a tensor nor a sequence"
    raise ModelFailed(
        f"output {spec.name} {shown} for {rows} rows, but axis {spec.batch_axis} should be its batch axis: specify the "
        "axis in the model's .toml, below [[outputs]]: batch_axis = 1, or false if a call has one output"
    )


def by_row(result: Any, spec: TensorSpec, rows: int) -> Array | list[Any]:
    """The same as `split_rows`, as one array if it can be."""
    if isinstance(result, np.ndarray) and spec.batch_axis == 0 and result.shape[:1] == (rows,):
        return result
    return split_rows(result, spec, rows)


def top_labels(parts: Sequence[Any], spec: TensorSpec, signature: Signature) -> list[Any]:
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
    listed = [one.tolist() if isinstance(one, np.ndarray) else _plain(one) for one in columns.values()]
    if list(columns) == [""]:
        return listed[0]
    if len(listed) == 2:  # usually a label and its probabilities; this takes a quarter of the time
        one, other = columns
        return [{one: value, other: more} for value, more in zip(*listed, strict=True)]
    return [dict(zip(columns, row, strict=True)) for row in zip(*listed, strict=True)]


def _plain(column: list[Any]) -> list[Any]:
    return column if set(map(type, column)) <= {str, int, float, bool} else list(map(to_json, column))


def to_json(value: Any) -> Any:
    """A part of an output as a JSON value."""
    if isinstance(value, np.ndarray | np.generic):
        return value.tolist()
    if isinstance(value, list):
        return [to_json(item) for item in value]
    if isinstance(value, dict):
        return {key: to_json(item) for key, item in value.items()}
    return value
