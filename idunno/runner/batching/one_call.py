"""One call of a model: rows in its own layout, and its outputs by row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from msgspec.structs import replace

from idunno.inputs.tensors.feeds import Group
from idunno.models.signature import TensorSpec, declares_tensors
from idunno.runner.interface import contributions, outputs
from idunno.runner.interface.model import BatchRejected, CallContext, Expired, Model
from idunno.runner.interface.outputs import Columns


def call(model: Model, rows: Group, context: CallContext) -> Columns:
    """The outputs, with a part for each row. Raises ModelFailed, Expired."""
    columns, signature, count = call_raw(model, rows, context), context.signature, rows.count
    size, has_labels = context.policy.size or count, context.top_k and signature.top_k
    if declares_tensors(signature.kind):
        raw, columns = columns, {}
        for spec, axis in zip(signature.outputs, context.policy.axes, strict=True):
            name = spec.name if len(signature.outputs) > 1 else ""
            columns[name] = outputs.by_row(raw[name], spec.name, axis, size)[:count]
            if has_labels:
                columns[name] = outputs.top_labels(columns[name], replace(spec, batch_axis=axis), signature)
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
    """The outputs as the model returns them. Raises BatchRejected, Expired."""
    context.checkpoint()
    given = _laid_out(rows, context.signature.inputs, context.policy.size, model.takes_any_strides)
    try:
        return model.run(given, context).columns
    except (BatchRejected, Expired):
        raise
    except (Exception, SystemExit) as error:
        model.on_error(error)
        raise BatchRejected(rows.count, model.explain(error, given, context)).due_to(error) from error


def with_contributions(model: Model, rows: Group, context: CallContext, columns: Columns) -> Columns:
    """`columns`: the outputs of these rows. Raises BatchRejected, Expired."""
    context.checkpoint()
    if rows.count > (most := contributions.VALUES_MAX // model.explainer.size):
        raise BatchRejected(rows.count, f"one call has contributions for at most {most:,} rows: send fewer")
    given = _laid_out(rows, context.signature.inputs, 0, model.takes_any_strides)
    try:
        found = model.contributions(given, context)
    except Exception as error:
        why = f"no contributions: {model.explain(error, given, context)}"
        raise BatchRejected(rows.count, why).due_to(error) from error
    if not context.top_k:
        return columns | contributions.as_tensors(found)
    named = {name or "output": column for name, column in columns.items()}
    return named | contributions.as_objects(found, context.signature)


def in_signature_order(columns: Columns, specs: Sequence[TensorSpec], count: int) -> list[Any]:
    """One item for each output of the signature. Raises BatchRejected if they have other names."""
    names = [spec.name for spec in specs]
    if columns.keys() == set(names):
        return [columns[name] for name in names]
    if len(names) > 1:
        found = ", ".join(columns) or "one output"
        raise BatchRejected(count, f"predict returned {found}, but the model's outputs are {', '.join(names)}")
    return [outputs.as_one(columns)]


def _laid_out(rows: Group, specs: Sequence[TensorSpec], size: int, any_strides: bool) -> Group:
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
        arrays[spec.name] = array if any_strides or not isinstance(array, np.ndarray) else np.ascontiguousarray(array)
    return Group(range(size) if padding > 0 else rows.indices, arrays, rows.shared)
