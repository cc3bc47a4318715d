# Packs JSON numbers into binary rows for a model, without involving its process.
#
# Rule 1: only what is plainly one row or a list of rows is packed, and it becomes exactly what the
#         readers of jobs make of it (idunno/inputs). They read everything else,
#         errors included.
from __future__ import annotations

import re
import struct
from itertools import chain
from typing import Annotated, Any, Final

import msgspec

from idunno.gateway.inference.core.request import ROWS_MAX, ModelRoute, PackedRows
from idunno.inputs.common.shapes import Shape, fitted, is_one_row
from idunno.models.signature import Signature, TensorSpec, row_size

CODES: Final = {
    "float16": "e",
    "float32": "f",
    "float64": "d",
    "int8": "b",
    "int16": "h",
    "int32": "i",
    "int64": "q",
    "uint8": "B",
    "uint16": "H",
    "uint32": "I",
    "uint64": "Q",
}
"""The types of numbers as `struct` names them."""
_EXACT: Final = 2**53
"""Up to here a whole number is the same as a float. Above it rounding depends on its neighbours."""
_Float: Final = Annotated[float, msgspec.Meta(gt=-float(_EXACT), lt=float(_EXACT))]
_Int: Final = Annotated[int, msgspec.Meta(gt=-_EXACT, lt=_EXACT)]
_SHAPES_MAX: Final = 1000
_nesting: Final = re.compile(rb"[\s\[]*").match


class Packer:
    """Packs rows for the only input of a model."""

    def __init__(self, spec: TensorSpec, digest: str) -> None:
        self._spec, self._digest = spec, digest
        self._code = CODES[spec.type]
        depth = len(spec.row_shape) + 1
        value: Any = _Float if spec.type.startswith("float") else _Int
        self._decoders: list[msgspec.json.Decoder[list[Any]]] = []
        for _ in range(max(depth, 2)):
            value = list[value]
            self._decoders.append(msgspec.json.Decoder(value))
        self._rows: dict[Shape, int] = {}  # how many there are in a value of this shape; 0: it is unclear
        self._one = struct.Struct(f"<{row_size(spec)}{self._code}")

    def pack(self, body: bytes) -> PackedRows | None:
        """None: the model's process reads it."""
        if body[:1] == b"[" and body[1:2].isdigit():  # the usual case
            depth = 1
        else:
            found = _nesting(body)
            depth = found[0].count(b"[") if found else 0
            if not 0 < depth <= len(self._decoders):
                return None
        try:
            values = self._decoders[depth - 1].decode(body)
            shape = [len(values)]
            for _ in range(depth - 1):
                width = len(values[0]) if values else 0
                if any(len(part) != width for part in values):
                    return None
                shape.append(width)
                values = list(chain.from_iterable(values))
            rows = self._count(tuple(shape))
            if not 0 < rows <= ROWS_MAX:
                return None
            pack = self._one if rows == 1 else struct.Struct(f"<{len(values)}{self._code}")
            return PackedRows((pack.pack(*values),), rows, self._digest)
        except (msgspec.MsgspecError, struct.error, OverflowError, UnicodeDecodeError):
            return None

    def _count(self, shape: Shape) -> int:
        rows = self._rows.get(shape)
        if rows is None:
            wanted = self._spec.row_shape
            rows = 1 if is_one_row(shape, wanted) else shape[0] if fitted(shape[1:], wanted) is not None else 0
            if len(self._rows) < _SHAPES_MAX:
                self._rows[shape] = rows
        return rows


def packer(route: ModelRoute) -> Packer | None:
    """None: nothing for this model can be packed here."""
    signature = route.signature
    if signature is None or len(signature.inputs) != 1 or not is_packable(signature):
        return None
    return Packer(signature.inputs[0], route.digest)


def is_packable(signature: Signature) -> bool:
    """Whether each input has numeric rows of a fixed size."""
    return all(spec.type in CODES and spec.batch_axis is not None and row_size(spec) for spec in signature.inputs)
