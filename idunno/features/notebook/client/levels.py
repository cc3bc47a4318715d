"""Finds the categoricals whose levels a model needs, as `.cat.codes` and `get_dummies` do.

Requests carry no levels. But levels are also cells of the example, so no others are stored.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.models.objects import ExampleColumn

LEVELS_MAX: Final = 2_000
PROBED_ROWS: Final = 100


def with_levels(column: ExampleColumn, example: Any, outcome: Callable[[Any], list[Any] | None]) -> ExampleColumn:
    """`outcome`: what the model makes of rows; None if it fails. Raises InvalidArgument."""
    dtype = example[column.name].dtype if column.dtype in ("category", "Categorical") else None
    if dtype is None or type(dtype).__name__ not in ("CategoricalDtype", "Enum") or not len(dtype.categories):
        return column
    levels, ordered = dtype.categories.to_list(), bool(getattr(dtype, "ordered", True))

    def differs(cells: Sequence[Any], others: Sequence[Any]) -> bool:
        """Whether the model takes these cells, and other levels change its outcome."""
        usual, again = (outcome(_rows(example, column.name, cells, levels, ordered=ordered)) for _ in range(2))
        if usual is None or not _same(usual, again):
            return False
        return not _same(usual, outcome(_rows(example, column.name, cells, others, ordered=False)))

    rotated = levels[1:] + levels[:1]
    probes = [
        (levels[:LEVELS_MAX] * max(1, PROBED_ROWS // len(levels)), rotated),  # the example may have only the first
        (example[column.name].head(PROBED_ROWS).to_list(), rotated),  # an encoder may reject some
        *(([level, None], [level]) for level in (levels[0], levels[-1])),  # `fillna` may need one that a request lacks
    ]
    if not any(differs(*probe) for probe in probes):
        return column
    if len(levels) > LEVELS_MAX or not all(isinstance(level, str | int | float) for level in levels):
        raise InvalidArgument(
            f"the model depends on the list of the categories of {column.name}, which can be stored only for "
            f"{LEVELS_MAX:,} texts or numbers: use an encoder, such as OrdinalEncoder"
        )
    return replace(column, levels=tuple(levels), ordered=ordered)


def _rows(example: Any, name: str | int, cells: Sequence[Any], levels: Sequence[Any], *, ordered: bool) -> Any:
    places = np.arange(len(cells)) % len(example)
    if not hasattr(example, "iloc"):
        polars = sys.modules["polars"]
        return example[places].with_columns(polars.Series(name, cells, polars.Enum(levels)))
    rows = example.iloc[places].reset_index(drop=True)
    index = sys.modules["pandas"].Index(levels, example[name].cat.categories.dtype)
    rows[name] = sys.modules["pandas"].Categorical(cells, index, ordered=ordered)
    return rows


def _same(first: list[Any], second: list[Any] | None) -> bool:
    return second is not None and all(map(_same_array, first, second, strict=False))


def _same_array(first: Any, second: Any) -> bool:
    if first.shape == second.shape and first.dtype.kind == second.dtype.kind == "f":
        return bool(np.allclose(first, second, atol=0, equal_nan=True))  # threads add in any order
    return repr(first.tolist()) == repr(second.tolist())
