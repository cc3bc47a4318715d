# Converts rows to the arrays for a model's inputs, as the first release did.
#
# Rule 1: jobs whose plan names no rules are read this way to their end: this never changes.
# Rule 2: the first axis of every input is the batch axis. Other models use tensors/feeds.py in all
#         jobs: that release refused them, or misread their rows.
from __future__ import annotations

from collections.abc import Iterable

import numpy as np
from msgspec.structs import replace

from idunno.inputs.common.rows import Array, ArrowRows, Bad, Chunk, Converted, Table
from idunno.inputs.common.values import RowError, type_of
from idunno.inputs.stored_jobs.tensors import Input, cast, fit, row
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import Mode
from idunno.models.signature import Signature, declares_tensors


def fits(signature: Signature) -> bool:
    """Whether the first release fed this model correctly."""
    return declares_tensors(signature.kind) and all(spec.batch_axis == 0 for spec in signature.inputs)


def as_fixed_batch(signature: Signature, rows: int) -> Signature | None:
    """The first release took a model whose inputs and outputs all begin with the length `rows` for
    one with that batch size. None if it did not."""
    is_each = (
        spec.batch_axis is None and spec.shape[:1] == (rows,) for spec in (*signature.inputs, *signature.outputs)
    )
    if rows < 2 or not declares_tensors(signature.kind) or not all(is_each):
        return None
    policy = replace(signature.batching, mode=Mode.TOGETHER, size=rows, axes=(0,) * len(signature.outputs))
    return replace(signature, inputs=tuple(replace(spec, batch_axis=0) for spec in signature.inputs)).with_batching(
        policy
    )


def feeds(chunk: Chunk, signature: Signature) -> tuple[list[Group], dict[int, Bad]]:
    """The rows of `chunk` as arrays, and the invalid rows by position."""
    inputs = [Input(spec.name, type_of(spec), spec.row_shape) for spec in signature.inputs]
    assert not isinstance(chunk.rows, Table | ArrowRows | Converted), "the first release has no tables"
    if isinstance(chunk.rows, np.ndarray):
        return _array(chunk.rows, inputs)
    return _one_by_one(chunk.rows, inputs)


def _one_by_one(values: Iterable[object], inputs: list[Input]) -> tuple[list[Group], dict[int, Bad]]:
    bad: dict[int, Bad] = {}
    groups: dict[tuple[tuple[int, ...], ...], tuple[list[int], list[list[Array]]]] = {}
    for place, value in enumerate(values):
        try:
            parts = [row(part, one) for part, one in zip(_split(value, inputs), inputs, strict=True)]
        except RowError as error:
            bad[place] = Bad(str(error))
            continue
        places, rows = groups.setdefault(tuple(part.shape for part in parts), ([], []))
        places.append(place)
        rows.append(parts)
    return [
        Group(places, {one.name: np.stack([parts[at] for parts in rows]) for at, one in enumerate(inputs)}, {})
        for places, rows in groups.values()
    ], bad


def _array(array: Array, inputs: list[Input]) -> tuple[list[Group], dict[int, Bad]]:
    """Rows that are one array already have one shape and type: all of them fit, or none does."""
    places = list(range(len(array)))
    if len(inputs) > 1:
        names = ", ".join(one.name for one in inputs)
        wrong = Bad(f"is an array, but the model has several inputs ({names}): use .jsonl or .csv")
        return [], dict.fromkeys(places, wrong)
    wanted = inputs[0]
    try:
        fit(array[0], wanted)
        fitted = cast(array, wanted)
        shape = fit(fitted[0], wanted).shape
    except RowError as error:
        if array.shape[0] > 1 and array.dtype.kind in "iuf" and wanted.dtype.kind in "iu":
            return _one_by_one(array, inputs)  # find the rows whose values do not fit
        return [], dict.fromkeys(places, Bad(str(error)))
    return [Group(places, {wanted.name: fitted.reshape(len(array), *shape)}, {})], {}


def _split(value: object, inputs: list[Input]) -> list[object]:
    """A row's value, with one part for each input. Raises RowError."""
    names = [one.name for one in inputs]
    if isinstance(value, dict):
        if all(name in value for name in names):
            return [value[name] for name in names]
        if len(names) == 1 and not any(isinstance(part, dict) for part in value.values()):
            return [list(value.values())]  # a record with named fields: its values, in order
        raise RowError(f"has fields {', '.join(map(str, value))}; the model's inputs are {', '.join(names)}")
    if len(names) == 1 or isinstance(value, Bad):
        return [value] * len(names)
    raise RowError(f"has one value, the model's inputs are {', '.join(names)}: use an object with these names")
