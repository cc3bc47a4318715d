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
from idunno.inputs.tables.frames import Frame, concatenate
from idunno.inputs.tensors.feeds import Group

COPIES_MAX: Final = 16
"""The limit of generated rows. In a wider table, each lacks a group of columns."""


def missing_mask(rows: Mapping[str, Any]) -> Array:
    """For each row of a table, whether it has a missing value."""
    found = np.zeros(len(next(iter(rows.values()))), bool)
    for array in rows.values():
        if isinstance(array, Frame):
            found |= array.missing_mask()
        elif array.dtype.kind == "f" and array.ndim <= 2:
            found |= np.isnan(array).reshape(len(array), -1).any(axis=1)
        elif array.dtype.kind == "O" and array.ndim == 1:
            found |= np.fromiter(map(_lacks_value, array), bool, len(array))
    return found


def call_ranges(rows: Mapping[str, Array], first: int) -> list[tuple[int, int]]:
    """The rows from `first` on as calls: each incomplete one alone, and the others together."""
    mask = missing_mask(rows)
    cuts = {cut for i in np.flatnonzero(mask).tolist() if i >= first for cut in (i, i + 1)}
    return list(pairwise(sorted({first, len(mask), *cuts})))


def _lacks_value(row: object) -> bool:
    cells = row.values() if isinstance(row, dict) else row if isinstance(row, list) else ()
    return any(cell is None or cell != cell for cell in cells)


def with_missing_values(group: Group) -> Group:
    """The rows, and between them copies that lack all values, or one column's. A model may reject
    some of these and impute the others."""
    rows, count = group.rows, group.count
    cells = list(_blankers(rows, 0))
    copies = min(len(cells) + (len(cells) > 1), COPIES_MAX)
    extended = {name: concatenate([array, array[np.arange(copies) % count]]) for name, array in rows.items()}
    for copy in range(copies):
        for index, blank in enumerate(list(_blankers(extended, count + copy))):
            if copy == 0 or (copies > 1 and index % (copies - 1) == copy - 1):
                blank()
    # Interleaved with the real rows, because a slow model is checked on the first few only.
    order = np.argsort([*range(count), *np.arange(copies) + 1.5], kind="stable")
    return Group(range(count + copies), extended, group.shared).take(order.tolist())


def _blankers(rows: Mapping[str, Any], i: int) -> Iterator[Callable[[], None]]:
    """For each value of a row that can be missing, a function that makes it so."""

    def blank_field(array: Array, key: Any) -> None:
        array[i] = array[i].copy()  # the original row shares it
        array[i][key] = None

    for array in rows.values():
        if isinstance(array, Frame):
            yield from (partial(array.blank, i, name) for name in array.columns)
        elif array.dtype.kind == "f" and array.ndim <= 2:
            yield from (partial(array.__setitem__, (i, *index), math.nan) for index in np.ndindex(array.shape[1:]))
        elif isinstance(row := array[i], dict | list):
            keys = row if isinstance(row, dict) else range(len(row))
            yield from (partial(blank_field, array, key) for key in keys)
