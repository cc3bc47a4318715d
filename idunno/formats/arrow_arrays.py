"""Makes Arrow arrays from their buffers.

`pyarrow.array` and `pyarrow.scalar` import pandas if it is installed, and so does a compute
function that gets a Python value. That takes longer than writing a million results.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import cache
from importlib.util import find_spec
from types import NoneType
from typing import Any, Final

import numpy as np
import pyarrow as pa

CHARACTERS_MAX: Final = 2**28
"""More may overflow the 32-bit offsets of one array."""
_PYTHON_TYPES: Final = {pa.string(): str, pa.int64(): int, pa.float64(): float, pa.bool_(): bool}


def of_values(values: Sequence[Any], kind: Any) -> Any:
    """The same as `pyarrow.array`. It needs no pandas for strings, numbers or booleans."""
    python_type = _PYTHON_TYPES.get(kind)
    if python_type is None or not _would_import_pandas():
        return pa.array(values, kind)
    found, present = set(map(type, values)), None
    if not found <= {python_type, NoneType}:
        return pa.array(values, kind)
    if python_type is str and sum(map(len, filter(None, values))) > CHARACTERS_MAX:
        return pa.array(values, kind)
    if NoneType in found:
        present = _bits(np.array([value is not None for value in values]))
        values = [python_type() if value is None else value for value in values]
    filled = of_strings(values) if python_type is str else of_numbers(np.array(values, python_type))
    return pa.Array.from_buffers(kind, len(values), [present, *filled.buffers()[1:]])


def of_numbers(values: np.ndarray[Any, Any]) -> Any:
    """From one axis of numbers or booleans. NaN is a missing value."""
    kind, values = pa.from_numpy_dtype(values.dtype), np.require(values, requirements=["C", "A"])
    has_nan = values.dtype.kind == "f" and np.isnan(values).any()
    data = _bits(values) if values.dtype.kind == "b" else pa.py_buffer(values)
    return pa.Array.from_buffers(kind, len(values), [_bits(~np.isnan(values)) if has_nan else None, data])


def of_strings(values: Sequence[str]) -> Any:
    data = "".join(values).encode()
    lengths = map(len, values) if data.isascii() else (len(value.encode()) for value in values)
    offsets = np.cumsum([0, *lengths], dtype=np.int32)
    return pa.Array.from_buffers(pa.string(), len(values), [None, pa.py_buffer(offsets), pa.py_buffer(data)])


def _would_import_pandas() -> bool:
    return "pandas" not in sys.modules and _has_pandas()


@cache
def _has_pandas() -> bool:
    return find_spec("pandas") is not None


def _bits(flags: np.ndarray[Any, Any]) -> Any:
    return pa.py_buffer(np.packbits(flags, bitorder="little"))
