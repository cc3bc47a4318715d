# Infers each column's type from all its cells, and converts cells to that type.
#
# Rule 1: a column without a declared type gets the cells and the type that pandas gives the whole
#         input. docs/reference/input-formats.md lists the exceptions.
from __future__ import annotations

import base64
import binascii
import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache
from typing import Any, Final, NamedTuple

import numpy as np
from msgspec.structs import replace

from idunno.inputs.common.cells import MISSING, POINT_HINT, Notation, may_be_grouped, number
from idunno.inputs.common.values import RowError
from idunno.inputs.tables import dates
from idunno.models.columns import PANDAS_MARKERS
from idunno.models.signature import BYTES, DATETIME, JSON, TEXT, Column

EXACT: Final = "Int64"
"""pandas' integers with missing values. They are used where floats would change a number."""
DATE: Final = "date"
"""Only a dataset's keys and `--schema` give a column this type."""
_EXACT_MAX: Final = 2**53
_INTEGER: Final = re.compile(r"\s*[+-]?\d{1,4000}\s*", re.ASCII)
_FLOAT: Final = re.compile(r"\s*[+-]?(\d++\.?\d*+|\.\d++)(e[+-]?\d++)?\s*|[+-]?inf(inity)?", re.ASCII | re.IGNORECASE)
_DECIMAL_COMMA: Final = re.compile(r"\s*[+-]?(\d{1,3}(\.\d{3})+|\d*),\d+([eE][+-]?\d+)?\s*", re.ASCII)
_TRUTHS: Final = {"true": True, "false": False}


class Reading(NamedTuple):
    """How the strings of an input are read."""

    parses: bool = False  # a string may be a number, as in CSV files and sheets
    markers: Mapping[str | int, Collection[str]] = {}  # by declared column: its missing strings, beside blank ones
    dates: bool = False  # a sheet's dates without a time become datetimes
    notations: Mapping[str | int, Notation] = {}  # of the other columns, if they may have decimal commas


def parsed(cell: str, notation: Notation | None = None) -> object:
    """A text file's cell as pandas reads it: a number, a boolean, None or a string."""
    if cell in PANDAS_MARKERS:
        return None
    text = cell if notation is None else with_point(cell, notation)
    if _INTEGER.fullmatch(text):
        return int(text)
    return float(text) if _FLOAT.fullmatch(text) else _TRUTHS.get(cell.lower(), cell)


def with_point(cell: str, notation: Notation) -> str:
    """A number with a decimal point, and without points between thousands."""
    is_local = _DECIMAL_COMMA.fullmatch(cell) or (notation.thousands and may_be_grouped(cell))
    return cell.replace(".", "").replace(",", ".") if is_local else cell


class Evidence:
    """What the cells of one column show."""

    def __init__(self, name: str | int, declared: Column | None, reading: Reading) -> None:
        self._name, self._declared, self._reading = name, declared, reading
        self.is_declared = declared is not None
        self.kinds: Counter[type] = Counter()
        self.largest = 0  # of the integers, without their signs
        self.has_fractions = False  # not all floats are exact integers
        self._has_values = False  # not all cells are strings
        self._example = ""
        self._parses = reading.parses or (declared is not None and declared.type not in (TEXT, JSON, BYTES))
        self._is_inferred = reading.parses and declared is None and name not in reading.markers
        self.notation = reading.notations.get(name)
        self._dates = dates.DateEvidence(declared) if declared is not None and declared.type == DATETIME else None

    def add(self, cells: Iterable[tuple[object, int]]) -> None:
        """`cells`: each with how often it occurs."""
        for cell, count in cells:
            if self._dates is not None:
                self._dates.add(cell)
            if type(cell) is not str:
                self._has_values = self._has_values or (cell is not None and cell == cell)
            elif self._is_inferred:
                cell = parsed(cell, self.notation)
            elif (
                self._parses
                and (found := number(cell if self.notation is None else with_point(cell, self.notation))) is not None
            ):
                cell = found
            kind = type(cell) if cell == cell else type(None)
            self.kinds[kind] += count
            if kind is int:
                self.largest = max(self.largest, abs(cell))  # type: ignore[arg-type]
            elif not self.has_fractions and kind is float and isinstance(cell, float):
                self.has_fractions = not cell.is_integer() or abs(cell) >= _EXACT_MAX
            elif kind is str and not self._example:
                self._example = str(cell)

    def column(self, rows: int) -> tuple[Column, str]:
        """The column of a table with so many rows, and a note. Raises InvalidArgument."""
        kinds = Counter({kind: count for kind, count in self.kinds.items() if kind is not type(None)})
        nullable = kinds.total() < rows
        if self._dates is not None:
            return replace(self._dates.column(), nullable=nullable), ""
        numbers, note = kinds[int] + kinds[float], ""
        if self._reading.parses and self._declared is None and 0 < kinds[str] < numbers:
            note = f"column {self._name} was read as text, because it has {self._example[:40]!r} among its numbers"
        type_ = self._type(set(kinds)) if self._declared is None else self._declared.type
        if type_ == "int64" and self.largest > _EXACT_MAX:
            type_ = JSON if self.largest >= 2**63 and self._declared is None else EXACT if nullable else type_
        is_parsed = type_ == JSON and set(kinds) == {int}
        return Column(self._name, type_, "integer" if is_parsed else "", nullable=nullable), note

    def as_part(self, fixed: Column, rows: int) -> Column:
        """The column of a part of a table: `fixed`, unless the cells need another type. A minority
        of cells that are no numbers become row errors. Raises InvalidArgument."""
        values = self.kinds.total() - self.kinds[type(None)]
        same = replace(fixed, nullable=fixed.nullable or values < rows)
        if self._dates is not None and values:
            own = self._dates.column(fixed.format)
            return replace(same, format=own.format, offset_s=own.offset_s)
        if not values or self._declared is not None or fixed.type in (TEXT, JSON, DATE):
            return same
        fitting = self.kinds[bool] if fixed.type == "bool" else self.kinds[int] + self.kinds[float]
        if 2 * fitting < values and self._name not in self._reading.markers:
            return self.column(rows)[0]
        if dtype_of(fixed) == "float64" and self.largest > _EXACT_MAX and not self.kinds[float]:
            return replace(same, type=EXACT)
        return replace(same, type="float64") if self.has_fractions else same

    def _type(self, kinds: set[type]) -> str:
        if kinds <= {int, float}:
            return "int64" if kinds == {int} else "float64"
        if kinds == {bool}:
            return "bool"
        if kinds <= ({date, datetime} if self._reading.dates else {datetime}):
            return DATETIME
        return JSON if self._has_values else TEXT


def values_of(cells: Iterable[object], column: Column, reading: Reading, errors: dict[int, str]) -> list[object]:
    """The `value_of` each cell. One that does not fit is None, and is added to `errors`."""
    values: list[object] = []
    for cell in cells:
        try:
            values.append(value_of(cell, column, reading))
        except RowError as error:
            errors.setdefault(len(values), str(error))
            values.append(None)
    return values


def value_of(cell: object, column: Column, reading: Reading) -> object:
    """A cell as a Python value that fits its column; None if it is missing. Raises RowError."""
    type_ = column.type
    if type(cell) is not str:
        if cell is None or cell != cell:
            return None
    elif type_ in (TEXT, JSON, BYTES) and not column.format:
        markers = reading.markers.get(column.name)
        if reading.parses and (cell in PANDAS_MARKERS if markers is None else cell in markers or not cell.strip()):
            return None
    else:
        notation = reading.notations.get(column.name)
        if notation is not None and notation.is_ambiguous and may_be_grouped(cell):
            raise RowError(f"holds {cell[:40]!r}, which {POINT_HINT}")
        is_inferred = reading.parses and column.name not in reading.markers and type_ not in (DATE, DATETIME)
        if is_inferred and isinstance(parsed(cell, notation), str):  # its dataset's other files have numbers
            raise _misfit(cell, column)
        if cell.strip().lower() in MISSING:
            return None
        cell = cell if notation is None else with_point(cell, notation)
    if type_ == TEXT:
        return cell if isinstance(cell, str) else _as_text(cell, column)
    if type_ == JSON and not column.format:
        return cell
    found = _CONVERTERS.get(type_, _as_number)(cell, column)
    if found is None:
        raise _misfit(cell, column)
    return found


def _misfit(cell: object, column: Column) -> RowError:
    what = f"the text {cell[:40]!r}" if isinstance(cell, str) else f"{cell}"[:40]
    return RowError(f"holds {what} in column {_shown(column)}, which has {_described(column)}")


def _as_text(cell: object, column: Column) -> str:
    """JSON does not specify that 10115 is a string."""
    if isinstance(cell, int | float):
        return str(cell).removesuffix(".0")
    if isinstance(cell, date | time):
        return cell.isoformat()
    raise RowError(f"holds {f'{cell}'[:40]} in column {_shown(column)}, which has text")


def _as_number(cell: object, column: Column) -> object:
    found = number(str(cell)) if isinstance(cell, str | Decimal) else cell
    if not isinstance(found, int | float):
        return None
    if column.type == "bool":
        return bool(found) if found in (0, 1) else None
    if column.type == JSON:
        return found
    if column.type.startswith("float"):
        return found if isinstance(found, float) or abs(found) < 10**308 else None
    limit = 2**31 if column.type == "int32" else 2**63
    return int(found) if -limit <= found < limit and found == int(found) else None


def _as_bytes(cell: object, column: Column) -> object:
    try:
        return base64.b64decode("".join(cell.split()), validate=True) if isinstance(cell, str) else cell
    except (binascii.Error, ValueError):
        return None


def _as_date(cell: object, column: Column) -> object:
    with suppress(ValueError):
        return date.fromisoformat(str(cell).strip())
    return None


_CONVERTERS: Final = {DATE: _as_date, DATETIME: lambda cell, column: dates.parse(cell, column.format), BYTES: _as_bytes}


def _shown(column: Column) -> object:
    return column.name + 1 if isinstance(column.name, int) else column.name


def _described(column: Column) -> str:
    if column.type in (DATETIME, DATE):
        return f"dates as {column.format}" if "%" in column.format else "dates: write it as 2026-03-04"
    words = {BYTES: "base64", "bool": "booleans", "int32": "32-bit integers", "int64": "whole numbers"}
    return words.get(column.type, "numbers")


def dtype_of(column: Column) -> str:
    """Beside a missing value, pandas makes floats of integers, and objects of booleans."""
    if column.nullable and column.type in ("int32", "int64", "bool"):
        return "object" if column.type == "bool" else "float64"
    return "object" if column.type in (JSON, BYTES, DATE) else column.type


def to_array(values: list[Any], column: Column) -> Any:
    """The results of `value_of` as the column of a Frame."""
    dtype = dtype_of(column)
    if dtype == DATETIME:
        return dates.to_array(values, column)
    if dtype in (EXACT, TEXT) and (pandas_type := _pandas_type(dtype)) is not None:
        import pandas

        return pandas.array(values, pandas_type)
    if dtype in ("object", TEXT):
        return np.fromiter((np.nan if one is None else one for one in values), object, len(values))
    is_float = dtype.startswith("float")  # elsewhere None stands for a row error
    return np.array(values if is_float else [one or 0 for one in values], dtype)


@cache
def _pandas_type(name: str) -> Any:
    """None: before version 3, pandas keeps strings as objects."""
    import pandas

    found = pandas.Int64Dtype() if name == EXACT else pandas.Series(["text"]).dtype
    return None if isinstance(found, np.dtype) else found
