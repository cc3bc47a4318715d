"""Maps the types of Python and pandas to those of typed cells (formats/typed_cells.py), and back.

Another model has written the types, so only the names in this module are ever looked up.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy as np

from idunno.formats.typed_cells import JSON_NUMBERS, TypedCell
from idunno.inputs.common.rows import Array
from idunno.inputs.tables.schemas import to_array
from idunno.models.results import CODES, CellType
from idunno.models.signature import TEXT, Column

CLASSES: Final = {cls.__name__: cls for cls in (bytes, date, time, Decimal, UUID)}
NULLABLE: Final = frozenset(
    ("boolean", "string", "Float32", "Float64", *(f"{sign}Int{bits}" for sign in ("", "U") for bits in (8, 16, 32, 64)))
)
"""pandas' types that have NA."""
OBJECT: Final = CellType("object")
"""Of a number or None in a column of objects, where pandas converts neither."""
MISSING_TEXT: Final = CellType("str")
"""Of a NaN in a column of text, which may have no other value to show its type."""
_is_time: Final = re.compile(r"(datetime|timedelta)64\[\w{1,2}\]").fullmatch
_NUMBER_TYPES: Final = {cls: name for name, cls in JSON_NUMBERS.items()}


def column_type(dtype: Any) -> CellType | None:
    """The type of a column's cells. None: their values show it."""
    if isinstance(dtype, np.dtype):
        return CellType(dtype.name) if dtype.kind in "Mm" else None
    if hasattr(dtype, "tz"):
        return CellType(f"datetime64[{dtype.unit}]", _zone_name(dtype.tz))
    return CellType(str(dtype)) if hasattr(dtype, "na_value") and str(dtype) in NULLABLE else None


def value_type(value: Any) -> CellType | None:
    """The type of a single value. None: it is passed on as its JSON."""
    if isinstance(value, datetime):
        return CellType(f"datetime64[{getattr(value, 'unit', 'us')}]", _zone_name(value.tzinfo))
    if isinstance(value, timedelta):
        return CellType(f"timedelta64[{getattr(value, 'unit', 'us')}]")
    if isinstance(value, np.generic | np.ndarray):
        return column_type(value.dtype)
    return CellType(type(value).__name__) if type(value) in CLASSES.values() else None


def python_value(cell: Any) -> Any:
    """A cell with the standard library's objects in place of TypedCells."""
    if type(cell) is list:
        return list(map(python_value, cell))
    if type(cell) is dict:
        return {key: python_value(item) for key, item in cell.items()}
    if type(cell) is not TypedCell:
        return cell
    name, value = cell.type.name, cell.value
    if name in CODES or value is None or value != value:
        return value
    if type(value) is list:
        return [python_value(TypedCell(cell.type, item)) for item in value]
    if cell.type.zone:
        return datetime.fromisoformat(value).astimezone(_zone(cell.type.zone))
    if _is_time(name):
        return _times([value], name).astype(name.replace("[ns]", "[us]")).item()
    return msgspec.convert(value, CLASSES[name]) if name in CLASSES else value


def as_numbers(cells: list[Any]) -> Array | None:
    """The cells as an array, if all are numbers of one type, or the rows of such an array."""
    kind, *others = set(map(type, cells))
    name = None if others else _NUMBER_TYPES.get(kind)
    if kind is TypedCell and not others:
        first, *other_types = {cell.type for cell in cells}
        if first.name in CODES and not other_types:
            name, cells = first.name, [cell.value for cell in cells]
    with suppress(ValueError, OverflowError):  # rows of several lengths, or integers beyond 64 bits
        return None if name is None else np.array(cells, name)
    return None


def pandas_column(cells: list[Any]) -> Any:
    """The column of a Frame in the type of these cells. None: it must be inferred."""
    kinds = set(map(type, cells))
    types = list(dict.fromkeys(cell.type for cell in cells if type(cell) is TypedCell))
    if kinds <= {str, TypedCell} and set(types) <= {MISSING_TEXT}:
        return to_array([cell if type(cell) is str else None for cell in cells], Column("", TEXT))
    if OBJECT in types:
        return np.fromiter(map(python_value, cells), object, len(cells))
    is_one_type = len({(one.name, one.zone, bool(one.categories)) for one in types}) == 1
    if not is_one_type or not kinds <= {TypedCell, type(None)}:
        return None
    values = [None if cell is None else cell.value for cell in cells]
    if list in set(map(type, values)):
        return None
    return _categorical(values, types) if types[0].categories else _array(values, types[0])


def _array(values: list[Any], cell_type: CellType) -> Any:
    import pandas

    name = cell_type.name
    if not _is_time(name):
        return pandas.array(values, name) if name in NULLABLE else None
    if not cell_type.zone:
        return _times(values, name)
    utc = pandas.to_datetime(values, utc=True, format="ISO8601").as_unit(np.datetime_data(name)[0])
    return utc.tz_convert(_zone(cell_type.zone)).array


def _categorical(values: list[Any], types: list[CellType]) -> Any:
    """A column of categories. If the calls of a model have returned different ones, it has found
    them in its rows, and pandas would have sorted those of all rows."""
    import pandas

    names = list(dict.fromkeys(name for one in types for name in msgspec.json.decode(one.categories)))
    if len(types) > 1:
        names.sort(key=lambda name: (isinstance(name, str), name))
    codes = {name: code for code, name in enumerate(names)}
    categories = _array(names, types[0])
    if categories is None:
        categories = [python_value(TypedCell(types[0], name)) for name in names]
    return pandas.Categorical.from_codes([codes.get(value, -1) for value in values], categories, types[0].ordered)


def _times(values: list[Any], name: str) -> Array:
    """Times without a zone, or durations, which JSON has as ISO 8601 or in their unit."""
    if name.startswith("timedelta"):
        values = [msgspec.convert(value, timedelta) if type(value) is str else value for value in values]
    return np.array(values, name)


def _zone_name(zone: tzinfo | None) -> str:
    """A zone's name in zoneinfo or pytz, or else its fixed offset. One with neither becomes UTC."""
    if zone is None:
        return ""
    name = getattr(zone, "key", None) or getattr(zone, "zone", None)
    return name or f"{(zone.utcoffset(None) or timedelta()).total_seconds():+.0f}"


def _zone(name: str) -> tzinfo:
    return timezone(timedelta(seconds=int(name))) if name[0] in "+-" else ZoneInfo(name)
