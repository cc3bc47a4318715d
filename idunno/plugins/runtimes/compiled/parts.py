# What the compilers of steps and of estimators share.
#
# Rule 1: all steps work on one float64 matrix. A string is a code in it, and a missing value NaN.
#         Where the library computes in float32, a step rounds as it does.
# Rule 2: a step never modifies its argument, and a row's result never depends on the other rows.
from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.tabular.columns import EXACT_MAX

Step: TypeAlias = Callable[[Array], Array]
FLOAT32: Final = np.dtype(np.float32)
FLOAT64: Final = np.dtype(np.float64)
LARGEST: Final = 1e38
"""Beyond it, a value may be infinite as a float32. Each library has its own rules for that."""
SPREAD: Final = np.linspace(-2, 2, 41)
"""The values at which a step without thresholds is checked."""
_FEW_CELLS: Final = 1024
_LISTED_CELLS: Final = 128
"""Up to so many, Python's floats are faster than several calls of NumPy."""


class Unsupported(Exception):
    """The model cannot be compiled. The message says why, for users."""


class Declined(Exception):
    """The library must get these rows, usually in order to reject them."""

    def __init__(self, rows: Array) -> None:
        self.rows = rows  # a mask


@dataclass(frozen=True, slots=True)
class Feature:
    """A column of the matrix, while the model is being compiled."""

    name: str = ""
    codes: dict[str | int | None, float] | None = None
    """The code of each string or large integer that a step knows. None: it holds numbers."""
    probes: list[Any] = field(default_factory=list)
    """Values of its input at which the model's behaviour changes. Features that are a linear
    function of one input share the list."""
    dtype: np.dtype[Any] = FLOAT64
    """Its type in the library."""
    scale: float = 1.0
    offset: float = 0.0
    """The feature is `input * scale + offset`."""

    def code(self, value: Any) -> float:
        """How a value of the library looks in the matrix. Raises Unsupported."""
        if value != value:
            return math.nan
        if isinstance(value, float) if self.codes is not None else isinstance(value, str | None):
            raise Unsupported(f"the column {self.name} mixes numbers and strings")
        if self.codes is None and isinstance(value, int) and abs(value) >= EXACT_MAX:
            raise Unsupported(f"the column {self.name} has categories that are too large for float64")
        return float(value) if self.codes is None else self.codes.setdefault(value, float(len(self.codes)))

    def probe_at(self, values: Array) -> None:
        self.probes.extend(((values - self.offset) / self.scale).tolist())

    def then(self, dtype: np.dtype[Any], scale: float = 1.0, offset: float = 0.0) -> Feature:
        return replace(self, dtype=dtype, scale=self.scale * scale, offset=self.offset * scale + offset)


@dataclass(frozen=True, slots=True)
class Transform:
    """Compiled steps, and what they produce."""

    run: Step
    features: Sequence[Feature]
    is_sparse: bool = False
    """The library would produce a sparse matrix, in which XGBoost takes zeros for missing."""
    inner_width: int = 0
    """Of the widest matrix on the way, of which a selector may keep little."""


@dataclass(frozen=True, slots=True)
class Estimator:
    score: Callable[..., Array]
    """Takes the matrix. That of a booster may also get a column of offsets."""
    methods: Mapping[str, Step]
    """What the library's methods return, given the scores."""
    allows_missing: bool = True
    allows_infinite: bool = False
    """Whether the library takes every number."""
    exact_methods: Mapping[str, Step] = field(default_factory=dict)
    """With the library's bits, where those depend on the number of rows."""

    def scores_of(self, matrix: Array, offsets: Array | None = None) -> Array:
        """Raises Declined."""
        if not self.allows_infinite:
            decline_extreme(matrix, allow_missing=self.allows_missing)
        return self.score(matrix) if offsets is None else self.score(matrix, offsets)


def require_numbers(features: Sequence[Feature], count: int) -> None:
    """Raises Unsupported."""
    if len(features) != count or any(one.codes is not None for one in features):
        raise Unsupported("its inputs are not the columns that it was trained with")


def takes_missing(method: Step, width: int) -> bool:
    """Whether a method of the library accepts NaN. That depends on class, settings and release."""
    try:
        method(np.full((1, width), np.nan))
    except ValueError:
        return False
    return True


def precision_of(features: Sequence[Feature]) -> np.dtype[Any]:
    """The type in which scikit-learn computes with these. Raises Unsupported."""
    common = np.result_type(*{one.dtype for one in features})
    if common == np.float16:
        raise Unsupported("its steps compute in 16 bits")
    return FLOAT32 if common == FLOAT32 else FLOAT64


def decline_if(cells: Array) -> None:
    """Raises Declined for the rows with a true cell."""
    if np.count_nonzero(cells):
        raise Declined(np.count_nonzero(cells.reshape(len(cells), -1), axis=1) > 0)


def decline_extreme(matrix: Array, *, allow_missing: bool) -> None:
    """Raises Declined."""
    if matrix.size <= _LISTED_CELLS and math.hypot(*matrix.ravel().tolist()) <= LARGEST:
        return
    if matrix.size > _FEW_CELLS:  # two passes that allocate nothing; fmax and fmin skip NaN
        highest: np.ufunc = np.fmax if allow_missing else np.maximum
        lowest: np.ufunc = np.fmin if allow_missing else np.minimum
        if highest.reduce(matrix, axis=None) <= LARGEST and lowest.reduce(matrix, axis=None) >= -LARGEST:
            return
    sizes = np.abs(matrix)
    decline_if(sizes > LARGEST if allow_missing else ~(sizes <= LARGEST))


def unchanged(matrix: Array) -> Array:
    return matrix


def two_classes(positive: Array) -> Array:
    """The probabilities of both classes, given that of the second."""
    return np.concatenate((1 - positive, positive), axis=1)


def softmax(scores: Array) -> Array:
    powers: Array = np.exp(scores - scores.max(axis=-1, keepdims=True))
    powers /= powers.sum(axis=-1, keepdims=True)
    return powers


def ordered_softmax(scores: Array, exp: Step = np.exp) -> Array:
    """Adds the classes one by one, where `sum` would add them in pairs."""
    powers = exp(scores - scores.max(axis=1, keepdims=True))
    powers /= powers.cumsum(axis=1, dtype=float)[:, -1:].astype(powers.dtype)
    return powers
