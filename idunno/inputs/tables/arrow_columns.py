# Does for the columns of an Arrow table what schemas.py does for Python values.
#
# Rule 1: a text file's column is cast as a whole only if all its cells are plain numbers. Otherwise
#         schemas.py reads each distinct cell.
from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from idunno.base.times import python_times
from idunno.inputs.common.cells import Notation
from idunno.inputs.tables.frames import values_of
from idunno.inputs.tables.schemas import EXACT, Evidence, dtype_of, parsed
from idunno.models.columns import PANDAS_MARKERS
from idunno.models.signature import DATETIME, JSON, Column

NATIVE = "native"
"""The type of a column that pandas converts from its type in the file."""
_PLAIN_NUMBERS = {"int32": "int32", "int64": "int64", "float": "float32", "double": "float64"}
"""By their names in Arrow: those in numpy."""


def observe_text(evidence: Evidence, cells: Any, *, may_cast: bool) -> None:
    numbers = plain_numbers(cells, evidence.notation) if may_cast else None
    if numbers is None:
        counts = pc.value_counts(cells)
        evidence.add(zip(counts.field(0).to_pylist(), counts.field(1).to_pylist(), strict=True))
        return
    is_integer = pa.types.is_integer(numbers.type)
    evidence.kinds[int if is_integer else float] += len(numbers) - numbers.null_count
    if is_integer:
        evidence.largest = max(evidence.largest, _largest(numbers))
    elif not evidence.has_fractions:
        evidence.has_fractions = not pc.floor(numbers).equals(numbers) or _largest(numbers) >= 2**53


def plain_numbers(cells: Any, notation: Notation | None) -> Any:
    """Strings as int64 or float64. None: not all are numbers as Python writes them, or missing."""
    cells = pc.if_else(pc.is_in(cells, pa.array(PANDAS_MARKERS)), None, cells)
    first = cells.drop_null()[:1].to_pylist()
    if not first or type(parsed(first[0], notation)) not in (int, float):
        return None
    zeros = pc.filter(cells, pc.starts_with(cells, "0"))
    if pc.any(pc.match_substring_regex(zeros, "^0[xX]")).as_py():  # Arrow reads hexadecimal numbers
        return None
    if notation is not None:
        if pc.any(pc.match_substring_regex(cells, r"\.|,$|,[eE]")).as_py():
            return None
        cells = pc.replace_substring(cells, ",", ".")
    try:
        numbers = pc.cast(cells, pa.float64() if pc.any(pc.match_substring(cells, ".")).as_py() else pa.int64())
    except pa.ArrowInvalid:
        return None
    return None if pc.any(pc.is_nan(numbers)).as_py() else numbers


def cast_text(cells: Any, column: Column, notation: Notation | None) -> Any:
    """The column of a Frame. None: the cells have to be read one by one."""
    numbers = plain_numbers(cells, notation) if column.type in ("int64", "float64") else None
    if numbers is None or (column.type == "int64" and not pa.types.is_integer(numbers.type)):
        return None
    return numbers.to_numpy().astype(dtype_of(column), copy=False)


def distinct(cells: Any) -> tuple[list[Any], Any]:
    """The distinct cells, and each row's position among them."""
    encoded = pc.dictionary_encode(cells.combine_chunks(), null_encoding="encode")
    return encoded.dictionary.to_pylist(), encoded.indices.to_numpy()


def _largest(numbers: Any) -> int:
    return max(abs(one or 0) for one in pc.min_max(numbers).as_py().values())


def is_native(cells: Any, declared: Column | None) -> bool:
    """Whether a column of Parquet or Arrow keeps its own type."""
    return (
        declared is None or declared.type == JSON or (declared.type == DATETIME and pa.types.is_timestamp(cells.type))
    )


class NativeEvidence:
    """What pandas needs to know about all of a typed column, to convert a part of it."""

    def __init__(self, name: str, declared: Column | None) -> None:
        self._column = (
            Column(name, NATIVE, naive=declared.naive, zone=declared.zone) if declared else Column(name, NATIVE)
        )
        self._largest, self._categories, self._dictionaries = 0, dict[Any, None](), 0
        self._dictionary: Any = None

    def add(self, cells: Any) -> None:
        has_nan = pa.types.is_floating(cells.type) and pc.any(pc.is_nan(cells)).as_py()
        if cells.null_count or has_nan:
            self._column = replace(self._column, nullable=True)
        if pa.types.is_int64(cells.type) or pa.types.is_uint64(cells.type):
            self._largest = max(self._largest, _largest(cells))
        kind = getattr(cells.type, "value_type", None) if pa.types.is_dictionary(cells.type) else None
        is_plain = kind is not None and not (pa.types.is_nested(kind) or isinstance(kind, pa.BaseExtensionType))
        for chunk in cells.chunks if is_plain else ():
            if self._dictionary is None or not chunk.dictionary.equals(self._dictionary):
                self._dictionary, self._dictionaries = chunk.dictionary, self._dictionaries + 1
                self._categories |= dict.fromkeys(chunk.dictionary.to_pylist())

    @property
    def categories(self) -> tuple[str | int | float, ...]:
        return tuple(self._categories) if all(isinstance(one, str | int | float) for one in self._categories) else ()

    def as_part(self, fixed: Column, rows: int) -> Column:
        """The column of a part of a table. Known categories keep their codes."""
        own, _ = self.column(rows)
        categories = tuple(dict.fromkeys(fixed.categories) | self._categories) if fixed.categories else own.categories
        nullable = fixed.nullable or own.nullable
        return self._exact(replace(own, format=fixed.format or own.format, nullable=nullable, categories=categories))

    def column(self, rows: int) -> tuple[Column, str]:
        column = self._column
        if self._dictionaries > 1:
            column = replace(column, categories=self.categories)
        return self._exact(column), ""

    def _exact(self, column: Column) -> Column:
        """Nullable integers become floats, also in a part without nulls, unless that rounds."""
        return replace(column, format=EXACT) if column.nullable and self._largest > 2**53 else column


def _has_plain_numbers(table: Any, columns: list[Column]) -> bool:
    """Whether pandas would give numpy's own array for each column."""
    described = (table.schema.pandas_metadata or {}).get("columns", ())
    stored = {one.get("field_name", one.get("name")): one.get("numpy_type") for one in described}
    for field, column in zip(table.schema, columns, strict=True):
        name = _PLAIN_NUMBERS.get(str(field.type))
        if name is None or stored.get(field.name, name) != name or column.format == EXACT or column.categories:
            return False
        if column.nullable and pa.types.is_integer(field.type):
            return False
    return True


def native_columns(table: Any, columns: list[Column], *, as_values: bool) -> dict[str | int, Any]:
    """What `pandas.read_parquet` of the whole input gives for these rows. `as_values`: what pandas
    makes of their Python values instead, as versions expect that an earlier release deployed."""
    import pandas

    if not as_values and _has_plain_numbers(table, columns):  # a DataFrame costs more than a small file's rows
        return {column.name: cells.to_numpy() for column, cells in zip(columns, table.columns, strict=True)}
    with python_times():
        frame = pandas.DataFrame(table.to_pydict()) if as_values else table.to_pandas(use_threads=False)
    found: dict[str | int, Any] = {}
    for position, column in enumerate(columns):
        series = frame.iloc[:, position]
        kind = series.dtype.kind if isinstance(series.dtype, np.dtype) else ""
        if column.format == EXACT:
            cells = table.column(position)
            series = pandas.Series(pandas.array(cells.to_pylist(), "UInt64" if cells.type == pa.uint64() else EXACT))
        elif column.nullable and kind in ("i", "u", "b"):
            series = series.astype(object if kind == "b" else float)
        elif column.categories and not as_values:
            series = series.cat.set_categories(column.categories)
        elif (column.naive or column.zone) and getattr(series.dtype, "tz", None) is not None:
            series = series.dt.tz_convert(column.zone or None)
        elif as_values and kind == "O":
            series = series.astype(float) if series.isna().all() else series.fillna(np.nan)
        found[column.name] = values_of(series)
    return found
