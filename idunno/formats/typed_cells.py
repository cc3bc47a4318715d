"""The types that JSON lacks, for outputs that are not arrays of numbers (decision 65).

A column of such outputs is always stored as the JSON that a client gets. Its *marks* say which
values stand for something else, so a reader that ignores them sees plain JSON.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from itertools import repeat
from typing import Any, Final, Literal

import msgspec

from idunno.base.errors import Corrupt
from idunno.models import results
from idunno.models.results import CellPath, CellType, Mark, OutputColumn
from idunno.models.signature import JSON, type_name

JSON_NUMBERS: Final = {"float64": float, "int64": int, "bool": bool}
"""The types of numpy that a reader of JSON arrives at by itself."""
NON_FINITE: Final = {name: CellType(name) for name in ("inf", "-inf", "nan")}
HEAD_BYTES: Final = 4_096
"""So much of a column of text shows whether it repeats a few labels."""
_SCALARS: Final = frozenset((str, int, float, bool, type(None)))


class TypedCell:
    """A JSON value with the type that it stands for, such as a date or a category. Each cell has
    its own type, so that lists of them can be sliced and joined like any others."""

    __slots__ = ("type", "value")

    def __init__(self, cell_type: CellType, value: Any) -> None:
        self.type, self.value = cell_type, value


def with_type(cell_type: CellType, values: Sequence[Any]) -> list[TypedCell]:
    return list(map(TypedCell, repeat(cell_type), values))


def to_json(value: Any) -> Any:
    """A part of an output as a JSON value, except that NaN and infinities remain."""
    if type(value) in _SCALARS:
        return value
    if type(value) is msgspec.Raw:
        return msgspec.json.decode(value)
    if isinstance(value, list):
        return [to_json(item) for item in value]
    if isinstance(value, dict):
        return {key: to_json(item) for key, item in value.items()}
    if type(value) is TypedCell:
        return to_json(value.value)
    return value.tolist() if hasattr(value, "dtype") else value


encode_json: Final = msgspec.json.Encoder(enc_hook=to_json).encode


def with_nulls(value: Any, *, mark: bool = False) -> Any:
    """A part of an output as a JSON value with infinities, in which NaN is a missing value. `mark`:
    each infinity is a TypedCell, which any encoder of blocks keeps."""
    value = value if type(value) in (list, dict) else to_json(value)
    if type(value) is dict:
        return {key: with_nulls(item, mark=mark) for key, item in value.items()}
    if type(value) is list:
        return [with_nulls(item, mark=mark) for item in value]
    if mark and value in (math.inf, -math.inf):
        return TypedCell(NON_FINITE[repr(value)], None)
    return value if value == value else None


def encode(name: str, cells: Sequence[Any], *, typed: bool) -> OutputColumn:
    """A JSON column. `typed`: it has marks for its numbers even if it has no TypedCell."""
    if typed and all(type(cell) is TypedCell for cell in cells) and len({cell.type for cell in cells}) == 1:
        column = encode(name, [cell.value for cell in cells], typed=True)
        return msgspec.structs.replace(column, marks=[*column.marks, Mark(cells[0].type)])
    foreign: set[type] = set()

    def convert(value: object) -> object:
        foreign.add(type(value))
        return to_json(value)

    data = msgspec.json.encode(cells, enc_hook=convert)
    # These come first, since they may be inside a value with another mark.
    paths: dict[CellType, list[CellPath]] = {cell_type: [] for cell_type in NON_FINITE.values()}
    if TypedCell in foreign or (typed and (foreign or b"null" in data)):
        _find_marks(list(cells), (), paths)
    return OutputColumn(name, JSON, [], data, [Mark(cell_type, some) for cell_type, some in paths.items() if some])


def _find_marks(value: Any, path: CellPath, paths: dict[CellType, list[CellPath]]) -> None:
    """Add the places in `value` at which JSON loses something to `paths`."""
    if isinstance(value, list | dict):
        for key, item in enumerate(value) if isinstance(value, list) else value.items():
            if type(item) not in (str, int):
                _find_marks(item, (*path, key if isinstance(value, list) else str(key)), paths)
    elif type(value) is float:
        if not math.isfinite(value):
            paths[NON_FINITE[repr(value)]].append(path)
    elif type(value) is TypedCell:
        _find_marks(to_json(value), path, paths)
        paths.setdefault(value.type, []).append(path)
    elif hasattr(value, "dtype"):
        _find_marks(value.tolist(), path, paths)
        if (name := type_name(value.dtype)) in results.CODES and name not in JSON_NUMBERS:
            paths.setdefault(CellType(name), []).append(path)


def decode(column: OutputColumn, rows: int) -> list[Any]:
    """The cells of a JSON column, with its marks applied. Raises Corrupt."""
    if sum(not mark.paths for mark in column.marks) > 2:  # each makes an object for every row
        raise Corrupt(f"the output {column.name[:80]!r} has too many types")
    cells = _json_cells(column, rows)
    try:
        for mark in column.marks:
            if not mark.paths:
                cells = with_type(mark.type, cells)
            for *outer, last in mark.paths:
                parent: Any = cells
                for key in outer:
                    parent = parent[key]
                is_float = mark.type.name in NON_FINITE
                parent[last] = float(mark.type.name) if is_float else TypedCell(mark.type, parent[last])
    except (LookupError, TypeError, ValueError) as error:
        raise Corrupt(f"the types of the output {column.name[:80]!r} do not fit its values") from error
    return cells


def _json_cells(column: OutputColumn, rows: int) -> list[Any]:
    """The values of a JSON column. Rows with one label share its string, which halves the time."""
    head = column.data[:HEAD_BYTES].decode(errors="replace").split('","')[1:-1]
    if len(column.data) > HEAD_BYTES and 8 * len(set(head)) < len(head):
        with suppress(Corrupt):  # a later row has another value
            return results.json_values(column, rows, Literal[tuple(sorted(set(head)))])
    return results.json_values(column, rows)
