# Finds rows with missing values, and generates some for the batch-invariance check.
#
# Why: code that imputes from its batch, or whose integers become floats beside a null, passes the
#      check on complete rows.
from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import pairwise
from typing import Any, Final

import numpy as np

from idunno.inputs.common.rows import Array

COPIES_MAX: Final = 16
"""In wider tables, each copy lacks a group of columns."""


def incomplete(rows: Mapping[str, Array]) -> Array:
    """For each row of a table, whether it has a missing value."""
    found = np.zeros(len(next(iter(rows.values()))), bool)
    for array in rows.values():
        if array.dtype.kind == "f" and array.ndim <= 2:
            found |= np.isnan(array).reshape(len(array), -1).any(axis=1)
        elif array.dtype.kind == "O" and array.ndim == 1:
            found |= np.fromiter(map(_lacks_value, array), bool, len(array))
    return found


def runs(rows: Mapping[str, Array], first: int) -> list[tuple[int, int]]:
    """The rows from `first` on as calls: each incomplete one alone, and the others together."""
    lacking = incomplete(rows)
    cuts = {cut for at in np.flatnonzero(lacking).tolist() if at >= first for cut in (at, at + 1)}
    return list(pairwise(sorted({first, len(lacking), *cuts})))


def _lacks_value(row: object) -> bool:
    cells = row.values() if isinstance(row, dict) else row if isinstance(row, list) else ()
    return any(cell is None or cell != cell for cell in cells)


def with_missing_values(rows: Mapping[str, Array]) -> dict[str, Array]:
    """The rows, and between them copies that lack all values, or one column's. A model may reject
    some of these and impute the others."""
    count = len(next(iter(rows.values())))
    cells = list(_cells(rows, 0))
    copies = min(len(cells) + (len(cells) > 1), COPIES_MAX)
    made = {name: np.concatenate([array, array[np.arange(copies) % count]]) for name, array in rows.items()}
    for copy in range(copies):
        for place, blank in enumerate(list(_cells(made, count + copy))):
            if copy == 0 or (copies > 1 and place % (copies - 1) == copy - 1):
                blank()
    # Interleaved with the real rows, because a slow model is checked on the first few only.
    order = np.argsort([*range(count), *np.arange(copies) + 1.5], kind="stable")
    return {name: array[order] for name, array in made.items()}


def _cells(rows: Mapping[str, Array], at: int) -> Iterator[Callable[[], None]]:
    """For each value of a row that can be missing, a function that makes it so."""

    def blank_field(array: Array, key: Any) -> None:
        array[at] = array[at].copy()  # the original row shares it
        array[at][key] = None

    for array in rows.values():
        if array.dtype.kind == "f" and array.ndim <= 2:
            yield from (partial(array.__setitem__, (at, *place), math.nan) for place in np.ndindex(array.shape[1:]))
        elif isinstance(row := array[at], dict | list):
            keys = row if isinstance(row, dict) else range(len(row))
            yield from (partial(blank_field, array, key) for key in keys)
