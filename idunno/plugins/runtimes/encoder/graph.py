# Writes an ONNX model. The package onnx would add 70 MB and protobuf to each model's environment,
# for five kinds of message.
#
# Rule 1: a stored tensor is written as a reference into its file, which onnxruntime maps. So the
#         model has no limit of 2 GB, and Python never holds its weights.
from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.encoder.weights import Stored
from idunno.plugins.runtimes.interface.arrays import Array

Value: TypeAlias = "str | Stored | Array | np.generic"
"""The name of a result or an input ("": an optional input is omitted), or a constant."""
FLOAT, INT32, INT64 = 1, 6, 7
_TYPES: Final = {"F32": FLOAT, "F16": 10, "BF16": 16, "F64": 11, "float32": FLOAT, "int8": 3, "int64": INT64}
_OPERATOR_SETS: Final = {"": 17, "com.microsoft": 1}
_IR_VERSION: Final = 8


class Graph:
    """The numbers of fields are those of onnx.proto."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def op(self, operator: str, *inputs: Value, **attributes: int | float | Sequence[int]) -> str:
        """Add a node, and return its result. An operator may be prefixed by its domain."""
        names = [self._name(value) for value in inputs]
        domain, _, kind = operator.rpartition(".")
        result = f"v{len(self._parts)}"
        node = [*(_field(1, name) for name in names), _field(2, result), _field(4, kind), _field(7, domain)]
        node += [_field(5, _field(1, name) + _attribute(value)) for name, value in attributes.items()]
        self._parts.append(_field(1, b"".join(node)))
        return result

    def rows(self, table: Stored, indices: Value) -> str:
        """Only these rows become float32, so the table stays in its file."""
        return self.op("Cast", self.op("Gather", self._constant(table), indices), to=FLOAT)

    def model(self, inputs: Sequence[str], output: str) -> bytes:
        """`inputs` are of int64, with an axis of texts and one of tokens."""
        axes = _field(2, _field(1, _field(2, "texts")) + _field(1, _field(2, "tokens")))
        parts = [_field(11, _field(1, name) + _field(2, _field(1, _field(1, INT64) + axes))) for name in inputs]
        parts += [_field(12, _field(1, output) + _field(2, _field(1, _field(1, FLOAT)))), _field(2, "encoder")]
        parts += self._parts
        sets = [_field(8, _field(1, domain) + _field(2, version)) for domain, version in _OPERATOR_SETS.items()]
        return b"".join([_field(1, _IR_VERSION), *sets, _varint(7 << 3 | 2), _varint(sum(map(len, parts))), *parts])

    def _name(self, value: Value) -> str:
        if isinstance(value, str):
            return value
        name = self._constant(value)
        return self.op("Cast", name, to=FLOAT) if isinstance(value, Stored) and value.type != "F32" else name

    def _constant(self, value: Stored | Array | np.generic) -> str:
        name = f"w{len(self._parts)}"
        tensor = [_field(8, name), *(_field(1, length) for length in value.shape)]
        if isinstance(value, Stored):
            where: Mapping[str, object] = {"location": value.file, "offset": value.offset, "length": value.size}
            tensor += [_field(13, _field(1, key) + _field(2, str(one))) for key, one in where.items()]
            tensor += [_field(2, _TYPES[value.type]), _field(14, 1)]
        else:
            tensor += [_field(2, _TYPES[value.dtype.name]), _field(9, value.tobytes())]
        self._parts.append(_field(5, b"".join(tensor)))
        return name


def _attribute(value: int | float | Sequence[int]) -> bytes:
    if isinstance(value, float):
        return _varint(2 << 3 | 5) + struct.pack("<f", value) + _field(20, 1)
    if isinstance(value, int):
        return _field(3, value) + _field(20, 2)
    return b"".join(_field(8, one) for one in value) + _field(20, 7)


def _field(number: int, value: int | str | bytes) -> bytes:
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    content = value.encode() if isinstance(value, str) else value
    return _varint(number << 3 | 2) + _varint(len(content)) + content


def _varint(number: int) -> bytes:
    number, digits = number % 2**64, bytearray()
    while number >= 128:
        digits.append(number & 127 | 128)
        number >>= 7
    return bytes([*digits, number])
