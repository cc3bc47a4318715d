# Packs JSON numbers into binary rows for a model, without involving its process.
#
# Rule 1: only an unambiguous row or list of rows is packed, with exactly the result of the input
#         readers (idunno/inputs). Those read everything else, and report the errors.
from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from itertools import chain
from typing import Annotated, Any, Final

import msgspec

from idunno.gateway.inference.core.request import ROWS_MAX, ModelRoute, PackedRows
from idunno.inputs.common.column_matching import column_spec, fold_name
from idunno.inputs.common.shapes import Shape, fitted, is_one_row
from idunno.models.options import typed_kind
from idunno.models.results import CODES
from idunno.models.signature import Signature, TensorSpec, row_size

STRUCT_CODES: Final = {name: code for name, code in CODES.items() if name != "bool"}
"""The types of numbers as `struct` names them."""
ITEM_BYTES: Final = {name: struct.calcsize(f"<{code}") for name, code in CODES.items()}
_EXACT_MAX: Final = 2**53
"""Floats hold integers exactly up to this. Above it, rounding depends on the other values."""
_Float: Final = Annotated[float, msgspec.Meta(gt=-float(_EXACT_MAX), lt=float(_EXACT_MAX))]
_Int: Final = Annotated[int, msgspec.Meta(gt=-_EXACT_MAX, lt=_EXACT_MAX)]
_SHAPES_MAX: Final = 1000
_NOT_ROWS: Final = msgspec.MsgspecError, struct.error, OverflowError, UnicodeDecodeError
_nesting: Final = re.compile(rb"[\s\[]*").match


class Packer:
    """Packs rows for the only input of a model."""

    def __init__(self, spec: TensorSpec, digest: str) -> None:
        self._spec, self._digest = spec, digest
        self._code = STRUCT_CODES[spec.type]
        depth = len(spec.row_shape) + 1
        value: Any = _Float if spec.type.startswith("float") else _Int
        self._decoders: list[msgspec.json.Decoder[list[Any]]] = []
        for _ in range(max(depth, 2)):
            value = list[value]
            self._decoders.append(msgspec.json.Decoder(value))
        self._row_counts: dict[Shape, int] = {}  # the row count of each input shape; 0: ambiguous
        self._row_struct = struct.Struct(f"<{row_size(spec)}{self._code}")

    def pack(self, body: bytes) -> PackedRows | None:
        """None: the model's process reads it."""
        if body[:1] == b"[" and body[1:2].isdigit():  # the usual case
            depth = 1
        elif body[:1] == b"{":
            return None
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
            rows = self._count_rows(tuple(shape))
            if not 0 < rows <= ROWS_MAX:
                return None
            pack = self._row_struct if rows == 1 else struct.Struct(f"<{len(values)}{self._code}")
            return PackedRows((pack.pack(*values),), rows, self._digest)
        except _NOT_ROWS:
            return None

    def pack_row(self, values: bytes) -> bytes | None:
        """None: this is not one row as a flat list."""
        try:
            return self._row_struct.pack(*self._decoders[0].decode(values))
        except _NOT_ROWS:
            return None

    def _count_rows(self, shape: Shape) -> int:
        rows = self._row_counts.get(shape)
        if rows is None:
            row_shape = self._spec.row_shape
            rows = 1 if is_one_row(shape, row_shape) else shape[0] if fitted(shape[1:], row_shape) is not None else 0
            if len(self._row_counts) < _SHAPES_MAX:
                self._row_counts[shape] = rows
        return rows


def packer(route: ModelRoute) -> Packer | None:
    """None: nothing for this model can be packed here."""
    signature = route.signature
    if signature is None or len(signature.inputs) != 1 or not is_packable(signature):
        return None
    return Packer(signature.inputs[0], route.digest)


def is_packable(signature: Signature) -> bool:
    """Whether each input has numeric rows of a fixed size."""
    return all(one.type in STRUCT_CODES and one.batch_axis is not None and row_size(one) for one in signature.inputs)


def typed_json_kind(signature: Signature, tensors: Sequence[tuple[str, str]]) -> str:
    """The kind of a JSON body that was made of tensors with these names and types. It tells the
    input readers the type of each of the model's columns."""
    types = {fold_name(name): type_ for name, type_ in tensors}
    names = column_spec(signature).names if len(tensors) > 1 else ()
    return typed_kind("json", [types.get(fold_name(name), "") for name in names] or [type_ for _, type_ in tensors])
