# Compares a model's outputs field by field.
#
# Why: a forecast may have a mean and a sampled interval. Compared as a whole it never equals
#      itself, and so would hide that the mean belongs to another row.
from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.formats.typed_cells import TypedCell

ROUNDING_FLOAT16: Final = 1e-2
ROUNDING_FLOAT32: Final = 5e-5
ROUNDING_FLOAT64: Final = 1e-10
"""Relative to a field's largest value. Batching changes the order of sums, in each layer."""
TOLERANCE_EQUAL: Final = 1e-5
"""Also relative to the largest value. Outputs that differ by less tell no rows apart."""
NEGLIGIBLE: Final = 0.01
"""A field may hold only the rounding errors of the others. So it counts as at least this share of
their largest value. That value is capped at 1, or a timestamp would hide every other field."""

Array: TypeAlias = np.ndarray[Any, Any]
Path: TypeAlias = tuple[object, ...]
Fields: TypeAlias = dict[Path, Array]


class Baseline:
    """One output of some rows, each of which was run alone. Numbers may differ by the rounding of
    their type, or by `tolerance` if that is more."""

    def __init__(self, alone: Sequence[Any], tolerance: float = 0.0) -> None:
        self._rows, self._tolerance = [dict(_fields(value)) for value in alone], tolerance
        self._largest: dict[Path, float] = {}
        for row in self._rows:
            for path, array in row.items():
                self._largest[path] = max(self._largest.get(path, 0.0), _largest(array))
        self._negligible = NEGLIGIBLE * min(max(self._largest.values(), default=0.0), 1.0)
        self._stable: dict[Path, Array] | None = None  # by field: the values that are not random

    def ignore_random(self, rerun: Sequence[Any]) -> None:
        """Compare only what is the same in `rerun`, a second run of each row alone."""
        by_path: dict[Path, list[Array]] = {}
        for row, other in zip(self._rows, rerun, strict=True):
            for path, equal in self._equal(row, dict(_fields(other)), TOLERANCE_EQUAL):
                by_path.setdefault(path, []).append(equal)
        # A random value may repeat by chance in one row, but hardly in all.
        self._stable = {path: _intersect(found) for path, found in by_path.items()}

    @property
    def is_all_random(self) -> bool:
        return self._stable is not None and not any(map(np.any, self._stable.values()))

    @property
    def has_distinct_rows(self) -> bool:
        """If all rows have equal outputs, reordered outputs go unnoticed."""
        return any(self._differ(self._rows[0], row, TOLERANCE_EQUAL) for row in self._rows[1:])

    def differs_from(self, outputs: Sequence[Any]) -> bool:
        """`outputs` belong to the same rows in the same order."""
        pairs = zip(self._rows, outputs, strict=True)
        return any(self._differ(row, dict(_fields(other)), self._tolerance) for row, other in pairs)

    def is_reordered_in(self, outputs: Sequence[Any]) -> bool:
        """Whether these are the outputs of the rows, but in another order."""
        unmatched = [dict(_fields(value)) for value in outputs]
        for row in self._rows:
            i = next((i for i, other in enumerate(unmatched) if not self._differ(row, other, self._tolerance)), None)
            if i is None:
                return False
            del unmatched[i]
        return self.differs_from(outputs)

    def _differ(self, one: Fields, other: Fields, tolerance: float) -> bool:
        stable = self._stable or {}
        return any(np.any(~equal & stable.get(path, True)) for path, equal in self._equal(one, other, tolerance))

    def _equal(self, one: Fields, other: Fields, tolerance: float) -> Iterator[tuple[Path, Array]]:
        """For each field, which of its values are equal."""
        for path in one.keys() | other.keys():
            first, second = one.get(path), other.get(path)
            if first is None or second is None or first.shape != second.shape:
                yield path, np.asarray(False)
            elif "f" in (kinds := {first.dtype.kind, second.dtype.kind}) and kinds <= set("biuf"):
                size = max(self._largest.get(path, 0.0), self._negligible)
                atol = size * max(tolerance, min(_rounding(first), _rounding(second)))
                yield path, np.asarray(np.isclose(first, second, rtol=0, atol=atol, equal_nan=True))
            else:
                yield path, np.asarray(first == second)


def _rounding(array: Array) -> float:
    """Python's floats hide their type, but the values of a float32 model still fit float32."""
    if array.dtype == np.float16:
        return ROUNDING_FLOAT16
    with np.errstate(over="ignore"):
        fits = np.array_equal(array, array.astype(np.float32), equal_nan=True)
    return ROUNDING_FLOAT32 if fits else ROUNDING_FLOAT64


def _fields(value: Any, path: Path = ()) -> Iterator[tuple[Path, Array]]:
    """The strings, numbers and arrays in a value. None is NaN, as in a response."""
    if type(value) is TypedCell:
        yield from _fields(value.value, path)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield from _fields(item, (*path, name))
    elif isinstance(value, list) and not all(isinstance(item, int | float) for item in value):
        for i, item in enumerate(value):
            yield from _fields(item, (*path, i))
    else:
        yield path, np.asarray(math.nan if value is None else value)


def _intersect(masks: Sequence[Array]) -> Array:
    """Where all masks are true: by position if they have one shape, else as a whole."""
    is_one_shape = len({mask.shape for mask in masks}) == 1
    return np.asarray(np.all(masks if is_one_shape else list(map(np.all, masks)), axis=0))


def _largest(array: Array) -> float:
    finite = np.abs(array[np.isfinite(array)]) if array.dtype.kind == "f" else np.empty(0)
    return float(finite.max()) if finite.size else 0.0
