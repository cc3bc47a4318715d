"""How far the outputs of a GPU are from those of the CPU."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np


def differences(expected: Any, got: Any) -> Iterator[float]:
    """One for each tensor with something to compare, as a fraction of its largest value. It is
    infinite for another shape, integer or string. Values that are not finite on the CPU are left
    out: synthetic rows cause them, and WebGPU does not define them."""
    if isinstance(expected, dict):  # a classifier's scores by label
        yield from differences(
            np.array(list(expected.values())), np.array([got.get(key, math.nan) for key in expected])
        )
    elif isinstance(expected, list):
        if len(expected) != len(got):
            yield math.inf
        for pair in zip(expected, got, strict=False):
            yield from differences(*pair)
    elif np.shape(expected) != np.shape(got):
        yield math.inf
    elif np.asarray(expected).dtype.kind != "f":
        if np.size(expected):
            yield 0.0 if np.array_equal(expected, got) else math.inf
    elif (finite := np.isfinite(expected)).any():
        expected, got = (np.asarray(values, np.float64)[finite] for values in (expected, got))
        largest = np.abs(expected).max() or 1.0
        yield float(np.abs(expected - got).max() / largest) if np.isfinite(got).all() else math.inf
