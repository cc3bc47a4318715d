"""The outputs of a predictor's requests, without a Python object for each value."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from types import NoneType
from typing import Any, NamedTuple

import msgspec
import numpy as np

from idunno.client.engines.requests import Plan
from idunno.client.serving.predictions import Prediction
from idunno.client.serving.tables import partition_of
from idunno.formats.values import Values, as_list, concatenate
from idunno.models.results import OUTPUT
from idunno.models.signature import JSON, TEXT, Signature, takes_frame, takes_raw
from idunno.scheduler.api.calls import OutputTensor


class Scores(NamedTuple):
    """The outputs of the good ones among some rows, and the errors of the others by position."""

    values: Values
    errors: dict[int, str]

    @classmethod
    def joined(cls, pieces: Mapping[int, Scores]) -> Scores:
        """The scores of all pieces, which are keyed by their first row."""
        errors = {first + row: why for first, piece in pieces.items() for row, why in piece.errors.items()}
        return cls(concatenate([pieces[first].values for first in sorted(pieces)], as_json), errors)


def scores_of(prediction: Prediction) -> Scores:
    """The scores in a node's response, whether its outputs have come as JSON or as tensors."""
    errors = msgspec.json.decode(prediction.__dict__.get("errors", b"{}"), type=dict[int, str])
    if "tensors" not in prediction.__dict__:
        return Scores(prediction.outputs, errors)
    tensors, data = prediction.__dict__["tensors"]
    first, found = 0, dict[str, Values]()
    for tensor in tensors:
        found[tensor.name] = _column(tensor, memoryview(data)[first : first + tensor.size])
        first += tensor.size
    return Scores(found if len(found) > 1 else found[tensors[0].name], errors)


def _column(tensor: OutputTensor, data: memoryview) -> Values:
    if tensor.type in (TEXT, JSON):
        items: list[Any] = msgspec.json.decode(data)
        return items if len(tensor.shape) == 1 else list(np.array(items, object).reshape(tensor.shape).tolist())
    array = np.frombuffer(data, np.dtype(tensor.type).newbyteorder("<")).reshape(tensor.shape)
    if not array.size:
        return list(array.tolist())
    if array.dtype.kind == "f" and (is_infinite := np.isinf(array)).any():  # it is missing, as in JSON
        return np.where(is_infinite, np.nan, array)
    return array


def as_json(values: Values) -> list[Any]:
    """Each row's output as it would have come in JSON, where NaN is None."""
    return values if isinstance(values, list) else list(msgspec.json.decode(msgspec.json.encode(as_list(values))))


def are_arrays(data: Any) -> bool:
    """Whether it is an array, or arrays by name."""
    parts = list(data.values()) if isinstance(data, Mapping) else [data]
    return bool(parts) and all(isinstance(part, np.ndarray) and part.ndim for part in parts)


def of_arrays(data: Any, signature: Signature) -> Any:
    """Arrays by name as a table, unless they are the model's inputs or it takes any JSON value."""
    if not isinstance(data, Mapping) or data.keys() <= {spec.name for spec in signature.inputs}:
        return data
    partition = partition_of(data)
    is_table = len(partition) and (takes_frame(signature) or not takes_raw(signature))
    return partition.select(partition.labels) if is_table else data


def as_declared(values: Values, plan: Plan) -> Values:
    """The outputs as the signature's tensors, or as Python values if it has none for them."""
    if not plan.wants_tensors:
        return as_list(values)
    return values[OUTPUT] if isinstance(values, dict) and list(values) == [OUTPUT] else values


def as_arrays(values: Values) -> Any:
    """An array of its own, or one for each output."""
    if isinstance(values, list) and values and all(isinstance(row, dict) for row in values):
        values = {key: [row.get(key) for row in values] for key in dict.fromkeys(chain.from_iterable(values))}
    if isinstance(values, dict):
        return {key: as_arrays(part) for key, part in values.items()}
    if isinstance(values, np.ndarray):
        return values.copy()
    try:
        cells = np.array(values, object)
    except ValueError:  # rows of different shapes
        return np.fromiter(values, object, len(values))
    kinds = set(map(type, cells.flat))
    if kinds in ({int}, {bool}):
        return np.array(values)
    return cells.astype(float) if kinds <= {int, float, NoneType} else cells
