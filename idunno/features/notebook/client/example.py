"""The example of a deployed object: its types, and its rows as a request's."""

from __future__ import annotations

import json
from copy import deepcopy
from typing import Any, Final

import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.models.objects import DATE, Container, ExampleColumn, SavedObject
from idunno.models.signature import DATETIME, TEXT

HEAD_ROWS: Final = 200
SEARCHED_ROWS: Final = 10_000
_CONTAINERS: Final[dict[str, Container]] = {"iloc": "pandas", "to_arrow": "polars", "ndim": "numpy", "append": "list"}
"""By an attribute that marks them."""
_TYPES: Final = {
    "string": TEXT,
    "boolean": "bool",
    "integer": "int64",
    "floating": "float64",
    "mixed-integer-float": "float64",
    **dict.fromkeys(("datetime64", "datetime", "date"), DATETIME),
}
"""By what `pandas.api.types.infer_dtype` returns."""
_POLARS_TYPES: Final = {"String": TEXT, "Categorical": TEXT, "Boolean": "bool", "Date": DATETIME}


def row_count(example: Any) -> int:
    return len(example) if isinstance(example, list) else int((*example.shape, 0)[0])


def rows_of(example: Any, rows: range) -> Any:
    """A copy, since a custom step may change what it gets."""
    source = example.tocsr() if hasattr(example, "tocsr") else getattr(example, "iloc", example)
    return deepcopy(source[rows.start : rows.stop])


def dense(rows: Any) -> Any:
    return rows.toarray() if hasattr(rows, "toarray") else rows


def _cells(rows: Any) -> Any:
    """An array of objects. Rows that are arrays of different shapes are a cell each."""
    try:
        return np.asarray(rows, object)
    except ValueError:
        return np.fromiter(rows, object)


def describe(example: Any) -> SavedObject:
    """Raises InvalidArgument."""
    container = next((name for mark, name in _CONTAINERS.items() if hasattr(example, mark)), None)
    if container is None or not (isinstance(example, list) or hasattr(example, "shape")):
        raise InvalidArgument(
            f"the example is a {type(example).__name__}: give a table of pandas or Polars, a NumPy array, or a list"
        )
    if not row_count(example):
        raise InvalidArgument("the example has no rows: give some that the model can predict, such as X_test")
    if container == "polars" and hasattr(example, "columns"):
        return SavedObject(container, "frame", tuple(_polars_column(*column) for column in example.schema.items()))
    if hasattr(example, "columns"):
        labels = list(example.columns)
        are_names = all(isinstance(label, str) for label in labels) and len(set(labels)) == len(labels)
        if not are_names and labels != list(range(len(labels))):
            raise InvalidArgument("the example's columns need distinct strings as names: rename them, and fit again")
        return SavedObject(container, "frame", tuple(_pandas_column(name, example[name]) for name in labels))
    head = dense(rows_of(example, range(HEAD_ROWS)))
    cells = _cells(head)
    if all(isinstance(cell, int | float | np.number) for cell in cells.flat):
        return SavedObject(container, "array", dtype=np.asarray(head).dtype.name, shape=cells.shape[1:])
    if cells.ndim == 2:
        columns = (ExampleColumn(at, TEXT if _is_text(column) else "", "") for at, column in enumerate(cells.T))
        return SavedObject(container, "frame", tuple(columns))
    dtype = "str" if container == "numpy" and head.dtype.kind == "U" else "object"
    return SavedObject(container, "texts" if _is_text(cells) else "values", dtype=dtype)


def _is_text(cells: Any) -> bool:
    return any(isinstance(cell, str) for cell in cells)


def _pandas_column(name: str | int, cells: Any) -> ExampleColumn:
    from pandas.api.types import infer_dtype

    dtype = str(cells.dtype)
    inferred = infer_dtype(cells.cat.categories if dtype == "category" else cells)
    dtype = DATE if (dtype, inferred) == ("object", "date") else dtype
    return ExampleColumn(str(name) if isinstance(name, str) else int(name), _TYPES.get(inferred, ""), dtype)


def _polars_column(name: str, dtype: Any) -> ExampleColumn:
    base = dtype.base_type().__name__.replace("Enum", "Categorical")
    if base == "Datetime":
        return ExampleColumn(
            name, DATETIME, f"datetime64[{', '.join(filter(None, (dtype.time_unit, dtype.time_zone)))}]"
        )
    if base == "Duration":
        return ExampleColumn(name, "", f"timedelta64[{dtype.time_unit}]")
    type_ = "int64" if dtype.is_integer() else "float64" if dtype.is_float() else _POLARS_TYPES.get(base, "")
    return ExampleColumn(name, type_, base if type_ else "")


def has_gaps(example: Any) -> bool:
    """Whether one of its first rows has NaN."""
    cells = _cells(dense(rows_of(example, range(HEAD_ROWS))))
    return any(isinstance(cell, float | np.floating) and cell != cell for cell in cells.flat)


class ExampleCells:
    """Recognises copies of the example's first rows, and of its columns."""

    def __init__(self, example: Any) -> None:
        head = _cells(dense(rows_of(example, range(HEAD_ROWS))))
        self._names = list(getattr(example, "columns", ()))
        self._prints = _prints(head)

    def are_in(self, value: Any) -> bool:
        if is_table(value):
            has_all = self._names and set(self._names) <= set(value.columns)
            value = value[self._names] if has_all else value
        elif isinstance(value, list | tuple):
            value = [cell for cell in value[:HEAD_ROWS] if isinstance(cell, str | int | float)]
        elif not is_array(value):
            return False
        cells = np.asarray(getattr(value, "iloc", value)[:SEARCHED_ROWS], object)
        return not self._prints.isdisjoint(_prints(cells) | _prints(cells[None]))


def is_array(value: Any) -> bool:
    """Or a table's column."""
    return hasattr(type(value), "to_list") or (isinstance(value, np.ndarray) and value.ndim > 0)


def is_table(value: Any) -> bool:
    return hasattr(type(value), "columns") and hasattr(type(value), "head") and hasattr(type(value), "shape")


def _prints(cells: Any) -> set[int]:
    """Of each row, and of the start of each column, unless a constant could equal it by chance."""
    if not cells.size or cells.ndim > 2:
        return set()
    table = cells.reshape(len(cells), -1)
    rows = ["".join(map(str, row)) for row in table.tolist() if len(row) > 1 or " " in str(row[0])]
    starts = ["".join(map(str, start)) for start in table[:16].T.tolist() if len(set(map(str, start))) > 4]
    return {hash(text) for text in (*rows, *starts) if len(text) >= 12}


def as_json(rows: Any) -> bytes:
    """The rows as an application sends them, without their types."""
    if hasattr(rows, "iloc"):
        cells = rows.astype(object).where(rows.notna(), None)
        has_names = rows.ndim == 2 and isinstance(rows.columns[0], str)
        rows = cells.to_dict("records") if has_names else cells.to_numpy()
    elif hasattr(rows, "to_arrow"):
        rows = rows.to_dicts() if hasattr(rows, "columns") else rows.to_list()
    return json.dumps(rows, default=lambda cell: cell.tolist() if hasattr(cell, "tolist") else str(cell)).encode()
