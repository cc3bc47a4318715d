# Counts and parses blocks of text that are plainly regular, without a Python object for each cell.
#
# Rule 1: every function returns None unless its result equals that of the careful reader.
from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import numpy as np

from idunno.inputs.common.cells import BOOLEANS, MISSING
from idunno.inputs.common.rows import Array

NEWLINE, RETURN, QUOTE, SPACE = b'\n\r" '
NULLS: Final = sorted({"NaN", "NaT", *(spell(one) for one in MISSING for spell in (str, str.upper, str.title))})
"""The usual spellings of missing values. The careful reader knows all."""


def count_lines(block: bytes) -> int | None:
    """The lines of a block, if none may be empty."""
    data = np.frombuffer(block, np.uint8)
    starts = _starts(np.flatnonzero(data == NEWLINE))
    return len(starts) if block.endswith(b"\n") and (data[starts] > SPACE).all() else None


def count_records(block: bytes, separator: bytes, *, quotes: bool) -> int | None:
    """The records of a table with several columns, if each has a separator."""
    data = np.frombuffer(block, np.uint8)
    ends = np.flatnonzero(data == NEWLINE)
    if quotes and QUOTE in block:
        marks = _quotation_marks(data, separator)
        if marks is None or (RETURN in block and block.count(b"\r") != block.count(b"\r\n")):
            return None
        ends = ends[np.searchsorted(marks, ends) % 2 == 0]
    if not len(ends) or ends[-1] != len(data) - 1:
        return None
    starts = _starts(ends)
    # Only a line that begins with a blank, in quotation marks or not, may be an empty one.
    first = data[starts + (data[starts] == QUOTE)]
    odd = np.flatnonzero((first <= SPACE) | (first > 127) | (first == QUOTE)).tolist()
    lines = (block[starts[i] : ends[i]] for i in odd)
    if any(separator not in line or not line.replace(b'"', b"").decode(errors="replace").strip() for line in lines):
        return None
    return len(starts) if block[starts[-1] :].strip(b' \t\r\n"' + separator) else None


def _starts(ends: Array) -> Array:
    return np.concatenate([[0], ends[:-1] + 1])


def _quotation_marks(data: Array, separator: bytes) -> Array | None:
    """Their positions, if each opens a cell, closes it, or is doubled."""
    marks = np.flatnonzero(data == QUOTE)
    if len(marks) % 2:
        return None
    opening, closing = marks[::2], marks[1::2]
    before, after = data[opening[opening > 0] - 1], data[closing[closing < len(data) - 1] + 1]
    borders = separator[:1] + b'\n"'
    is_misplaced = before.tobytes().translate(None, borders) or after.tobytes().translate(None, borders + b"\r")
    return None if is_misplaced else marks


def parse_records(
    block: bytes, separator: bytes, width: int, types: Mapping[int, str], *, quotes: bool, decimal: str
) -> Any:
    """An Arrow table with the columns in `types`, each named by its position."""
    import pyarrow.csv

    has_quotes = quotes and QUOTE in block
    if has_quotes and _quotation_marks(np.frombuffer(block, np.uint8), separator) is None:
        return None
    spellings = [(spell(word), value) for word, value in BOOLEANS.items() for spell in (str, str.upper, str.title)]
    names = list(map(str, range(width)))
    try:
        return pyarrow.csv.read_csv(
            pyarrow.BufferReader(block),
            pyarrow.csv.ReadOptions(use_threads=False, column_names=names, block_size=len(block) + 1),
            pyarrow.csv.ParseOptions(delimiter=separator.decode(), quote_char='"' if has_quotes else False),
            pyarrow.csv.ConvertOptions(
                column_types={names[index]: kind for index, kind in types.items()},
                include_columns=[names[index] for index in types],
                null_values=NULLS,
                true_values=[word for word, value in spellings if value],
                false_values=[word for word, value in spellings if not value],
                decimal_point=decimal,
            ),
        )
    except pyarrow.ArrowInvalid:
        return None


def with_numbers(table: Any, positions: Collection[int]) -> Any:
    """The table of `parse_records`, with a column "number N" for each of these string columns."""
    import pyarrow
    import pyarrow.compute as pc

    if not positions:
        return table
    # All at once, since each call costs as much as many cells, and `append_column` is quadratic.
    cells = pyarrow.concat_arrays([chunk for position in positions for chunk in table[str(position)].chunks])
    try:
        numbers = pc.if_else(pc.is_in(cells, pyarrow.array(NULLS)), None, cells).cast(pyarrow.float64())
    except pyarrow.ArrowInvalid:
        return None
    added = [numbers.slice(at * len(table), len(table)) for at in range(len(positions))]
    names = [*table.column_names, *(f"number {position}" for position in positions)]
    return pyarrow.table([*table.columns, *added], names=names)


def parse_objects(block: bytes, types: Mapping[str, str], others: Collection[str]) -> Any:
    """An Arrow table with the fields in `types`, if each line is an object that has a value for one
    of them, and no field beside them and `others`."""
    import pyarrow.json

    if not block.startswith(b"{"):  # pyarrow 25 crashes on `null`
        return None
    schema = pyarrow.schema(list(types.items()))
    try:
        table = pyarrow.json.read_json(
            pyarrow.BufferReader(block),
            pyarrow.json.ReadOptions(use_threads=False, block_size=len(block) + 1),
            pyarrow.json.ParseOptions(explicit_schema=schema),
        )
        table.validate(full=True)  # for UTF-8
    except (pyarrow.ArrowInvalid, pyarrow.ArrowNotImplementedError):
        return None
    if not set(table.column_names) <= {*types, *others}:
        return None
    table = table.select(list(types))
    if all(column.null_count for column in table.columns):
        lacks_all = np.all([column.is_null().to_numpy() for column in table.columns], axis=0)
        return None if lacks_all.any() else table
    return table
