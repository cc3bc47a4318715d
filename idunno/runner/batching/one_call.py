"""One call of a model: rows in its own layout, and its outputs by row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded
from idunno.inputs.tensors.feeds import Group
from idunno.models.signature import TensorSpec, declares_tensors
from idunno.runner.interface import outputs
from idunno.runner.interface.model import BatchRejected, CallContext, Model
from idunno.runner.interface.outputs import Columns


def call(model: Model, rows: Group, context: CallContext) -> Columns:
    """The outputs, with a part for each row. Raises ModelFailed, DeadlineExceeded."""
    columns, signature, count = call_raw(model, rows, context), context.signature, rows.count
    size, has_labels = context.policy.size or count, context.top_k and signature.top_k
    if declares_tensors(signature.kind):
        specs = zip(columns.items(), signature.outputs, context.policy.axes, strict=True)
        columns = {}
        for (name, output), spec, axis in specs:
            column = outputs.by_row(output, spec.name, axis, size)[:count]
            columns[name] = (
                outputs.top_labels(column, replace(spec, batch_axis=axis), signature) if has_labels else column
            )
        return columns
    if count < size:
        columns = {name: column[:count] for name, column in columns.items()}
    if has_labels:
        tensors = {name: outputs.as_tensor(column) for name, column in columns.items()}
        columns = {
            name: outputs.top_labels(tensor, outputs.spec_of(name, tensor, fixed=True), signature)
            for name, tensor in tensors.items()
        }
    return columns


def call_raw(model: Model, rows: Group, context: CallContext) -> Columns:
    """The outputs as the model returns them. Raises BatchRejected, DeadlineExceeded."""
    context.checkpoint()
    given = _laid_out(rows, context.signature.inputs, context.policy.size)
    try:
        results = model.run(given, context)
        lengths = () if declares_tensors(context.signature.kind) else list(map(len, results.columns.values()))
    except (BatchRejected, DeadlineExceeded):
        raise
    except (Exception, SystemExit) as error:
        raise BatchRejected(rows.count, model.explain(error, given, context)) from error
    if results.errors:
        reasons = {row: bad.error for row, bad in results.errors.items()}
        raise BatchRejected(rows.count, reasons[min(reasons)], rows=reasons)
    if not results.columns or any(length != given.count for length in lengths):
        raise BatchRejected(rows.count, f"run must return an output for each of its {given.count} rows")
    return results.columns


def in_signature_order(columns: Columns, specs: Sequence[TensorSpec], count: int) -> list[Any]:
    """One item for each output of the signature. Raises BatchRejected if they have other names."""
    names = [spec.name for spec in specs]
    if columns.keys() == set(names):
        return [columns[name] for name in names]
    if len(names) > 1:
        found = ", ".join(columns) or "one output"
        raise BatchRejected(count, f"predict returned {found}, but the model's outputs are {', '.join(names)}")
    return [outputs.as_one(columns)]


def _laid_out(rows: Group, specs: Sequence[TensorSpec], size: int) -> Group:
    """With each input's own batch axis. A batch below a fixed size repeats its last row."""
    arrays, padding = {}, size - rows.count
    for spec in specs:
        if spec.batch_axis is None:
            continue
        array = rows.rows[spec.name]
        if padding > 0:
            array = np.concatenate([array, np.repeat(array[-1:], padding, axis=0)])
        if spec.batch_axis:
            array = np.moveaxis(array, 0, spec.batch_axis)
        arrays[spec.name] = np.ascontiguousarray(array) if isinstance(array, np.ndarray) else array
    return Group(range(size) if padding > 0 else rows.indices, arrays, rows.shared)
