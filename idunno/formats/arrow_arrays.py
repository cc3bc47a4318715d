"""Makes Arrow arrays from their buffers.

`pyarrow.array` and `pyarrow.scalar` import pandas if it is installed, and so does a compute
function that gets a Python value. That takes longer than writing a million results.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa


def of_numbers(values: np.ndarray[Any, Any]) -> Any:
    """From one axis of numbers or booleans. NaN is a missing value."""
    kind, values = pa.from_numpy_dtype(values.dtype), np.require(values, requirements=["C", "A"])
    has_nan = values.dtype.kind == "f" and np.isnan(values).any()
    data = _bits(values) if values.dtype.kind == "b" else pa.py_buffer(values)
    return pa.Array.from_buffers(kind, len(values), [_bits(~np.isnan(values)) if has_nan else None, data])


def of_strings(values: Sequence[str]) -> Any:
    encoded = [value.encode() for value in values]
    offsets = np.cumsum([0, *map(len, encoded)], dtype=np.int32)
    return pa.Array.from_buffers(pa.string(), len(values), [None, *map(pa.py_buffer, (offsets, b"".join(encoded)))])


def _bits(flags: np.ndarray[Any, Any]) -> Any:
    return pa.py_buffer(np.packbits(flags, bitorder="little"))
