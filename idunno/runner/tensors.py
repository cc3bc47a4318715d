# Encodes a model's outputs as bytes, for clients that want tensors.
from __future__ import annotations

from functools import cache
from typing import Any

import msgspec
import numpy as np

from idunno.inputs.common.rows import Array
from idunno.ipc.inference import Output
from idunno.runner.interface.outputs import to_json
from idunno.runner.predictor.batches import as_tensor

_encode_lines = msgspec.json.Encoder().encode_lines


def _kind(part: Any) -> object:
    """Parts of one kind form an array. None: this part fits in no array."""
    if isinstance(part, str):
        return str
    return (part.shape, part.dtype) if isinstance(part, np.ndarray | np.generic) else None


@cache
def _wire_type(kind: np.dtype[Any]) -> tuple[str, np.dtype[Any]]:
    """The name and the little-endian form of a type. numpy takes microseconds for each."""
    return kind.name, kind.newbyteorder("<")


def _is_uniform(parts: list[Any]) -> bool:
    kinds = set(map(_kind, parts))
    return len(kinds) == 1 and None not in kinds


def depends_on_all_rows(column: Array | list[Any]) -> bool:
    """Whether some of the rows alone might be encoded with another type or shape."""
    return not (isinstance(column, np.ndarray) or _is_uniform(column) or all(isinstance(one, dict) for one in column))


def encode_output(name: str, column: Array | list[Any]) -> tuple[Output, bytes]:
    """Encode an output from its rows. Without a uniform shape and type it becomes JSON."""
    if not isinstance(column, np.ndarray) and _is_uniform(column):
        column = np.array(list(map(str, column)), object) if isinstance(column[0], str) else np.stack(column)
    column = as_tensor(column) if len(column) else column
    if not isinstance(column, np.ndarray):
        content = _encode_lines([[to_json(part)] for part in column])
        return Output(name, "json", [], len(content)), content
    shape = list(column.shape[1:])
    if column.dtype.kind in "biuf":
        kind, little = _wire_type(column.dtype)
        content = column.astype(little, copy=False).tobytes()
        return Output(name, kind, shape, len(content)), content
    content = _encode_lines([np.asarray(part, object).reshape(-1).tolist() for part in column])
    return Output(name, "text", shape, len(content)), content
