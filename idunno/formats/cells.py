# Converts columns between text and other types, without losing anything.
#
# Rule 1: pyarrow.compute is imported on demand. It takes 35 ms, and most tables do without it.
from __future__ import annotations

import base64
from typing import Any, Final

import numpy as np
import pyarrow as pa

from idunno.base.times import python_times
from idunno.formats import arrow_arrays
from idunno.formats.outputs import as_text

DIGITS_EXACT: Final = 15
"""Every decimal number with this many digits survives as a float."""
_INTEGER: Final = r"^(0|-?[1-9]\d*)$"
_DECIMAL: Final = r"^-?(0|[1-9]\d*)(\.\d+)?$|^-?\d(\.\d+)?[eE][-+]\d\d?$"
"""Without leading zeros or a plus sign, which mark codes and phone numbers. 12e3 may be an id."""
_NO_DIGIT: Final = r"^[-0.]+|[.0]*([eE].*)?$|\."


def is_text(kind: Any) -> bool:
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind))


def is_number(kind: Any) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind))


def to_text(column: Any) -> Any:
    """Lists and objects become JSON, and bytes Base64."""
    if pa.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    kind, types = column.type, pa.types
    if types.is_string(kind):
        return column
    if types.is_timestamp(kind):
        seconds = column.cast(pa.timestamp("s", kind.tz), safe=False)
        column = seconds if seconds.cast(kind, safe=False).equals(column) else column  # without .000000
    has_text = types.is_timestamp(kind) or types.is_date(kind) or types.is_time(kind) or types.is_boolean(kind)
    if has_text or is_text(kind) or is_number(kind) or types.is_null(kind):
        return column.cast(pa.string())
    with python_times():
        return arrow_arrays.of_values([_cell_text(cell) for cell in column.to_pylist()], pa.string())


def _cell_text(cell: object) -> str | None:
    if isinstance(cell, bytes):
        return base64.b64encode(cell).decode()
    return as_text(cell) if cell is None or isinstance(cell, (list, dict)) else str(cell)


def without_blanks(text: Any) -> Any:
    """An empty cell is a missing number."""
    import pyarrow.compute as pc

    return pc.if_else(pc.equal(text, arrow_arrays.of_strings([""])[0]), pa.nulls(1, pa.string())[0], text)


def numeric_types(text: Any, candidates: list[Any]) -> list[Any]:
    """Those of `candidates`, int64 and float64, that hold each cell's number exactly."""
    cells = without_blanks(text).drop_null()
    return [kind for kind in candidates if not len(cells) or _holds(kind, cells)]


def _holds(kind: Any, cells: Any) -> bool:
    import pyarrow.compute as pc

    is_integer, digits = pa.types.is_integer(kind), arrow_arrays.of_numbers(np.array([DIGITS_EXACT]))[0]
    if not pc.all(pc.match_substring_regex(cells, _INTEGER if is_integer else _DECIMAL)).as_py():
        return False
    long = cells.filter(pc.greater(pc.binary_length(cells), digits))
    try:
        numbers = long.cast(kind)
    except pa.ArrowInvalid:  # out of range
        return False
    if is_integer:
        return True
    # The shortest form of the nearest float must have the same digits.
    again = numbers.cast(pa.string())
    differ = pc.not_equal(long, again)
    given, found = (pc.replace_substring_regex(one.filter(differ), _NO_DIGIT, "") for one in (long, again))
    return bool(given.equals(found)) and not pc.any(pc.match_substring_regex(long, r"^-?\d{17,}$")).as_py()
