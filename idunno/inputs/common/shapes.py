# Which shapes an input accepts, and whether a value is one row or several.
from __future__ import annotations

import math
from typing import TypeAlias

Shape: TypeAlias = tuple[int, ...]
RowShape: TypeAlias = tuple[int | None, ...]
"""The shape of one row of an input. None: any length."""


def fitted(shape: Shape, wanted: RowShape) -> Shape | None:
    """The shape in which a value goes into an input; None if it does not fit.

    Axes of length 1 may be missing or extra, and a flat row takes any shape of its size. Nothing
    else is rearranged, because that would be a guess.
    """
    if _equal(shape, wanted):
        return shape
    fixed = tuple(n for n in wanted if n is not None)
    if len(fixed) == len(wanted):
        same = tuple(n for n in shape if n != 1) == tuple(n for n in fixed if n != 1)
        flat = min(len(shape), len(fixed)) <= 1 and math.prod(shape) == math.prod(fixed)
        return fixed if same or flat else None
    found = _with_ones(tuple(n for n in shape if n != 1), wanted)
    return found.pop() if len(found) == 1 else None


def is_one_row(shape: Shape, wanted: RowShape) -> bool:
    """Whether a value is one row: it is as deep as one, and not one level deeper."""
    if _equal(shape, wanted):
        return True
    return len(shape) != len(wanted) + 1 and fitted(shape, wanted) is not None


def _equal(shape: Shape, wanted: RowShape) -> bool:
    return len(shape) == len(wanted) and all(n is None or n == m for n, m in zip(wanted, shape, strict=True))


def _with_ones(shape: Shape, wanted: RowShape) -> set[Shape]:
    """The ways to put axes of length 1 into `shape` that make it fit."""
    if not wanted:
        return set() if shape else {()}
    first, rest = wanted[0], wanted[1:]
    found = {(1, *more) for more in _with_ones(shape, rest)} if first in (1, None) else set()
    if shape and first in (shape[0], None):
        found |= {(shape[0], *more) for more in _with_ones(shape[1:], rest)}
    return found


def shape_of(value: object) -> Shape:
    """The shape of nested lists, by their first items."""
    shape: list[int] = []
    while isinstance(value, list):
        shape.append(len(value))
        value = value[0] if value else None
    return tuple(shape)
