# Whether a large input in memory may be sent as several requests, and its pieces.
#
# Rule 1: only what is certainly a sequence of rows is split. One long row may look the same.
from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from idunno.client.serving.python_input import values_wanted
from idunno.models.options import PIECE
from idunno.models.signature import JSON, Signature, may_need_one_call


def row_count(data: Any) -> int | None:
    """The length of a list, an array, a table or a column; None for other values."""
    if isinstance(data, list) or hasattr(data, "to_pylist"):
        return len(data)
    shape = None if isinstance(data, memoryview) else getattr(data, "shape", None)
    return shape[0] if isinstance(shape, tuple) and shape and isinstance(shape[0], int) else None


def rows_of(data: Any, first: int, last: int) -> Any:
    rows = data.tocsr() if hasattr(data, "tocsr") else getattr(data, "iloc", data)
    return rows[first:last]


def may_split(data: Any, signature: Signature) -> bool:
    """Whether `data` has rows, and the model may get them in any pieces."""
    spec = signature.inputs[0]
    if signature.batching.whole or (spec.type == JSON and spec.meaning == "request"):
        return False
    row_axes = 0 if values_wanted(signature) == 1 else max(1, *(len(one.row_shape) for one in signature.inputs))
    return _axes(data) > row_axes


def kind_of_piece(kind: str, signature: Signature) -> str:
    """A piece must fail, and not run as a whole request, if its rows turn out to interact."""
    return kind + PIECE if may_need_one_call(signature) and signature.training is None else kind


def _axes(data: Any) -> int:
    if isinstance(data, (list, tuple)):
        return 1 + (_axes(data[0]) if data else 0)
    return 1 if isinstance(data, Mapping) else len(getattr(data, "shape", ()))
