# The input columns that a job's results repeat.
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.column_matching import ColumnSpec, find_column, numbered
from idunno.models.results import UNTYPED


class NoNames(InvalidArgument):
    """Columns are chosen by name, but those of the input have none."""

    def __init__(self) -> None:
        super().__init__("columns can be kept or dropped only from a table whose columns have names")


def kept_columns(header: Sequence[str], want: ColumnSpec) -> dict[str, int]:
    """Each kept column's position, by its name. Raises InvalidArgument."""
    if not want.keep and not want.keep_all and not want.drop:
        return {}
    if not header:
        raise NoNames
    names = numbered(header)
    indices = range(len(names)) if want.keep_all else [find_column(header, name) for name in want.keep]
    return {names[index]: index for index in indices}


def of_text(columns: Mapping[str, Any]) -> Any:
    """An Arrow table of a text file's cells. `columns`: lists or Arrow arrays of strings."""
    import pyarrow

    schema = pyarrow.schema([pyarrow.field(name, pyarrow.string(), metadata={UNTYPED: b"1"}) for name in columns])
    return pyarrow.table(dict(columns), schema=schema)


def of_values(columns: Mapping[str, list[Any]]) -> Any:
    """An Arrow table of JSON values or a sheet's cells."""
    import pyarrow

    return pyarrow.table({name: _array(cells) for name, cells in columns.items()})


def _array(cells: list[Any]) -> Any:
    """Cells of several types become text, and so do lists and objects, as JSON."""
    import pyarrow

    kinds = set(map(type, cells)) - {type(None)}
    if (len(kinds) < 2 or kinds == {int, float}) and not kinds & {list, dict}:
        try:
            return pyarrow.array(cells)
        except (pyarrow.ArrowException, OverflowError, UnicodeEncodeError):  # such as an integer of 30 digits
            pass
    return pyarrow.array([cell if cell is None else _text(cell) for cell in cells], pyarrow.string())


def _text(cell: object) -> str:
    text = msgspec.json.encode(cell).decode() if isinstance(cell, list | dict | bool) else str(cell)
    return text.encode(errors="replace").decode()
