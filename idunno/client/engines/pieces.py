"""The rows of a predictor's requests, and their outputs, without a Python object for each value."""

from __future__ import annotations

import io
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from types import NoneType
from typing import Any

import msgspec
import numpy as np

from idunno.client.engines.frames import partition_of
from idunno.client.engines.requests import Plan
from idunno.client.serving.pieces import rows_of
from idunno.client.serving.predictions import Prediction, encoded
from idunno.client.serving.python_input import takes_arrow
from idunno.client.serving.tables import table_of, write_arrow
from idunno.formats.values import Values, as_list
from idunno.models.signature import JSON, TEXT, Signature, takes_frame, takes_raw
from idunno.scheduler.api.calls import OutputTensor


@dataclass(frozen=True, slots=True)
class Rows:
    """What `predict` takes. A table is converted to Arrow once, and not for each request."""

    data: Any
    plan: Plan
    is_arrow: bool

    @classmethod
    def of(cls, data: Any, plan: Plan) -> Rows:
        table = table_of(data)
        arrow = table.to_arrow() if table is not None and takes_arrow(table, plan.signature, plan.sent) else None
        return cls(data if arrow is None else arrow, plan, arrow is not None)

    def __len__(self) -> int:
        return len(self.data)

    def part(self, first: int, last: int) -> Rows:
        return replace(self, data=rows_of(self.data, first, last))

    def encoded(self) -> tuple[bytes, str]:
        """The content of a request, and its kind."""
        if not self.is_arrow:
            return encoded(self.data, self.plan.signature, self.plan.sent)
        file = io.BytesIO()
        write_arrow(file, self.data)
        return file.getvalue(), "arrow"


def values_of(prediction: Prediction) -> Values:
    """Its outputs, whether they have come as JSON or as tensors."""
    if "tensors" not in prediction.__dict__:
        return prediction.outputs
    (tensors, data), first, found = prediction.__dict__["tensors"], 0, dict[str, Values]()
    for tensor in tensors:
        found[tensor.name] = _column(tensor, memoryview(data)[first : first + tensor.size])
        first += tensor.size
    return found if len(found) > 1 else found[tensors[0].name]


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


def joined(pieces: Sequence[Values]) -> Values:
    """The outputs of consecutive requests. They stay arrays if all are alike."""
    kinds = set(map(_kind, pieces))
    if len(kinds) == 1 and isinstance(pieces[0], dict):
        return {key: joined([piece[key] for piece in pieces]) for key in pieces[0]}  # type: ignore[call-overload]
    if len(kinds) == 1 and isinstance(pieces[0], np.ndarray):
        return np.concatenate(pieces)  # type: ignore[arg-type]
    return [row for piece in pieces for row in as_json(piece)]


def as_json(values: Values) -> list[Any]:
    """Each row's output as it would have come in JSON, where NaN is None."""
    return values if isinstance(values, list) else list(msgspec.json.decode(msgspec.json.encode(as_list(values))))


def _kind(values: Values) -> object:
    if isinstance(values, np.ndarray):
        return values.dtype, values.shape[1:]
    return tuple(values) if isinstance(values, dict) else list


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
    return partition.select(partition.names) if is_table else data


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
