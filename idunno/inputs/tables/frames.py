# The rows for a model that takes a DataFrame, as typed columns.
#
# Rule 1: a slice has the types of the whole, whatever values it holds.
# Rule 2: it can be sliced and indexed like the array of any other input, so batching needs to know
#         little about it.
from __future__ import annotations

from collections.abc import Hashable, Sequence
from copy import deepcopy
from functools import lru_cache
from types import NoneType
from typing import Any

import numpy as np

from idunno.inputs.common.rows import Array


class Frame:
    """`columns`: by name or position, each a numpy array or one of pandas' extension arrays.
    `index`: one of pandas, in place of the rows' positions."""

    def __init__(self, columns: dict[str | int, Any], count: int, index: Any = None) -> None:
        self.columns, self.shape, self.index = columns, (count,), index

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, rows: slice | Sequence[int] | Array) -> Frame:
        if isinstance(rows, slice):
            count = len(range(len(self))[rows])
            if count == len(self):
                return self
        elif len(self) == len(rows) == 1:  # a request of one row, which is sampled
            return self
        else:
            rows, count = np.asarray(rows, int), len(rows)
        index = None if self.index is None else self.index[rows]
        return Frame({name: column[rows] for name, column in self.columns.items()}, count, index)

    @property
    def types(self) -> Hashable:
        """Frames with equal types can be joined without changing a value or a category's code."""
        categories = (tuple(getattr(column, "categories", ())) for column in self.columns.values())
        # NumPy formats the name of a type slowly.
        types = (one.dtype.str if isinstance(one, np.ndarray) else str(one.dtype) for one in self.columns.values())
        index = None if self.index is None else (*self.index.names, str(self.index.dtype))
        return tuple(self.columns), tuple(types), tuple(categories), index

    def to_pandas(self) -> Any:
        """A copy, which the model may modify."""
        import pandas

        if self.index is not None:
            return Frame(self.columns, len(self)).to_pandas().set_axis(self.index.copy())
        if hasattr(pandas.api, "internals") and self.columns and all(map(_is_plain, self.columns.values())):
            return _of_blocks(self.columns, len(self))
        # pandas would infer a type for objects, from these rows alone.
        columns = {
            name: pandas.Series(_copy_of(column), dtype=object) if _has_objects(column) else column
            for name, column in self.columns.items()
        }
        return pandas.DataFrame(columns, index=None if columns else range(len(self)), copy=True)

    def records(self) -> list[Any]:
        """Each row as a dict, or as a list if the columns have no names. None is missing."""
        import pandas

        columns = (pandas.Series(column).astype(object) for column in self.columns.values())
        rows = zip(*(column.where(column.notna(), None).tolist() for column in columns), strict=True)
        if all(isinstance(name, int) for name in self.columns):
            return list(map(list, rows)) or [{} for _ in range(len(self))]
        return [dict(zip(self.columns, row, strict=True)) for row in rows]

    def missing_mask(self) -> Array:
        """For each row, whether it has a missing value."""
        import pandas

        return np.any([np.zeros(len(self), bool), *map(pandas.isna, self.columns.values())], axis=0)

    def blank(self, row: int, name: str | int) -> None:
        """Make a value missing. Integers become floats, as in pandas."""
        import pandas

        self.columns[name] = values_of(pandas.Series(self.columns[name]).mask(np.arange(len(self)) == row))


def values_of(series: Any) -> Any:
    return series.to_numpy() if isinstance(series.dtype, np.dtype) else series.array


def concatenate(parts: Sequence[Any]) -> Any:
    """Join arrays, or frames with equal types."""
    first = parts[0]
    if isinstance(first, Frame):
        columns = {name: concatenate([part.columns[name] for part in parts]) for name in first.columns}
        index = None if first.index is None else first.index.append([part.index for part in parts[1:]])
        return Frame(columns, sum(map(len, parts)), index)
    return np.concatenate(parts) if isinstance(first, np.ndarray) else first._concat_same_type(parts)


def _is_plain(column: Any) -> bool:
    if isinstance(column, np.ndarray):
        return type(column) is np.ndarray and column.ndim == 1 and column.dtype.kind in "biufO"
    return column.dtype.type is str


def _of_blocks(columns: dict[str | int, Any], count: int) -> Any:
    """For pandas 3, whose constructor takes longer than a compiled model for a few rows."""
    import pandas

    arrays, places = [_copy_of(one) if _has_objects(one) else one for one in columns.values()], dict[Any, list[int]]()
    blocks = []
    for at, array in enumerate(arrays):
        if isinstance(array, np.ndarray):
            places.setdefault(array.dtype, []).append(at)
        else:
            blocks.append((array.copy(), np.array([at])))
    blocks += [(np.concatenate([arrays[at][None] for at in some]), np.array(some)) for some in places.values()]
    labels = _labels(tuple(columns)).copy(deep=True)
    return pandas.api.internals.create_dataframe_from_blocks(blocks, pandas.RangeIndex(count), labels)


@lru_cache(maxsize=4)
def _labels(names: tuple[str | int, ...]) -> Any:
    import pandas

    return pandas.DataFrame(dict.fromkeys(names, np.empty(0))).columns


def _copy_of(column: Array) -> Array:
    return column if {str, float, int, bool, NoneType} >= set(map(type, column)) else deepcopy(column)


def _has_objects(column: Any) -> bool:
    return isinstance(column, np.ndarray) and column.dtype.kind == "O"
