# Reads tables for a model that does not declare its columns' types.
#
# Rule 1: the first rows decide which columns are text, so all workers of a job read alike. A column
#         is text if a cell is not a number, or has a leading zero, as 01067 has.
# Rule 2: a row becomes an object by the header's names, and a list if there is no header.
from __future__ import annotations

import csv
import re
from collections.abc import Callable, Sequence
from itertools import islice
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import BOOLEANS, is_empty, is_missing, is_number, number
from idunno.inputs.common.column_matching import ColumnSpec, column_spec, has_expected_name, is_index, match_columns
from idunno.inputs.common.rows import HEAD_ROWS, Bad, Budget, Chunk, Reader, Table
from idunno.inputs.tables.layout import Record, is_blank
from idunno.models.columns import listed
from idunno.models.signature import Signature

HEAD_BYTES: Final = 1024 * 1024
_LEADING_ZERO: Final = re.compile(r"\s*0\d+\s*")


class Records:
    """`head`: the table's first records. `reader` opens the table for the given columns."""

    def __init__(self, head: Sequence[Record], signature: Signature, reader: Callable[[ColumnSpec], Reader]) -> None:
        self._want = _infer_columns([record for record in head if not is_blank(record)], signature)
        self._source = reader(self._want)
        self.note = self._source.note

    def count(self) -> int:
        return self._source.count()

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        chunk = self._source.read(first, last, budget)
        assert isinstance(chunk.rows, Table)
        return Chunk(chunk.ids, [row if isinstance(row, Bad) else self._to_row(row) for row in chunk.rows.rows])

    def close(self) -> None:
        self._source.close()

    def _to_row(self, row: Sequence[object]) -> object:
        want = self._want
        cells: list[object] = []
        for index, cell in enumerate(row):
            if is_empty(cell) if want.is_text(index) else is_missing(cell):
                cells.append(None)
            elif want.is_text(index) or not isinstance(cell, str):
                cells.append(cell)
            elif (found := number(cell)) is None:
                column = want.names[index] if want.names else index + 1
                return Bad(f"holds the text {cell[:40]!r} in column {column}, where the first rows have numbers")
            else:
                cells.append(bool(found) if cell.strip().lower() in BOOLEANS else found)
        return dict(zip(want.names, cells, strict=True)) if want.names else cells


def _infer_columns(records: Sequence[Record], signature: Signature) -> ColumnSpec:
    """Raises InvalidArgument."""
    if not records:
        raise InvalidArgument("the input has no rows")
    want = column_spec(signature)
    width = max(map(len, records[: HEAD_ROWS // 20]), key=[len(record) for record in records].count)
    records = [record for record in records if len(record) == width]  # without titles
    top = ["" if cell is None else str(cell).strip() for cell in records[0]]
    has_header = has_expected_name(top, want) if want.names else not any(map(is_number, top))
    names, indices = want.names, tuple(range(len(want.names) or width))
    if has_header and names:
        indices = match_columns(top, want).indices
    elif has_header:
        indices = tuple(index for index, name in enumerate(top) if name and not (index == 0 and is_index(name)))
        names = tuple(top[index] for index in indices)
        if len(set(names)) < len(names):
            raise InvalidArgument(f"several columns have the same name ({listed(top)}): give each a unique name")
    elif len(indices) != width:
        raise InvalidArgument(f"the input has {width} columns ({listed(top)}), the model expects {listed(names, 9)}")
    mask = tuple(any(_is_text(record[index]) for record in records[has_header:]) for index in indices)
    return ColumnSpec(want.model, want.inputs, len(indices), mask if len(set(mask)) > 1 else mask[:1], names)


def _is_text(cell: object) -> bool:
    if not isinstance(cell, str):
        return not (cell is None or isinstance(cell, int | float))
    return not (is_number(cell) or is_missing(cell)) or _LEADING_ZERO.fullmatch(cell) is not None


def head_of_text(file: IO[bytes]) -> list[list[str]]:
    """The first records of a text table. `file` stays where it is. Raises InvalidArgument."""
    start = file.tell()
    lines = [line.decode("utf-8", "replace") for line in file.readlines(HEAD_BYTES)]
    file.seek(start)
    try:
        tables = [list(islice(filter(None, csv.reader(lines, delimiter=one)), HEAD_ROWS)) for one in "\t;|,"]
    except csv.Error as error:
        raise InvalidArgument(f"the input is not a readable table: {error}; save it as .jsonl") from error
    return max(tables, key=_evenness)


def _evenness(records: Sequence[Record]) -> int:
    """How many records have the most common number of cells, if that is more than one."""
    widths = [len(record) for record in records]
    return max((widths.count(width) for width in set(widths) if width > 1), default=0)
