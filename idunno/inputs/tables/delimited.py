# Reads delimited text: commas, semicolons, tabs, bars or spaces.
from __future__ import annotations

import csv
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import Notation
from idunno.inputs.common.column_matching import ColumnSpec
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import CELLS_AT_ONCE, HEAD_ROWS, MEMBER_BYTES_MAX, Bad, Budget, Chunk, Table
from idunno.inputs.tables.dialects import BLANKS, NO_SEP, POINT_HINT, detect_dialect

HEAD_BYTES: Final = 1024 * 1024
"""The sample for format detection has this size or HEAD_ROWS lines, and at least three lines."""


QUOTED_ERROR: Final = (
    "is in quotation marks, which may belong to the text or to the table: write the name of the column, text, into the "
    "first line, or use .jsonl"
)


class _Malformed(list[str]):
    """A line that is not a valid record. It has no cells."""

    def __init__(self, why: str) -> None:
        super().__init__()
        self.why = why


class Delimited(RecordFile):
    """A text table. `file` holds UTF-8, or bytes of another encoding in cells of text."""

    def __init__(self, file: IO[bytes], want: ColumnSpec) -> None:
        start = file.tell()
        head: list[bytes] = []
        size = 0
        while len(head) < HEAD_ROWS and (size < HEAD_BYTES or len(head) < 3):
            line = file.readline(MEMBER_BYTES_MAX + 1)
            if not line:
                break
            if len(line) > MEMBER_BYTES_MAX:
                raise InvalidArgument(f"a line of the input has more than {MEMBER_BYTES_MAX} bytes")
            head.append(line)
            size += len(line)
        at_eof = not file.read(1)
        detection = detect_dialect([_decode_sample(line) for line in head], want, at_eof=at_eof)
        self._dialect, self._layout = detection.dialect, detection.layout
        self.note = detection.layout.note
        self._text_columns = [index for i, index in enumerate(self._layout.indices) if want.is_text(i)]
        width = self._layout.width
        self._headers = [record for record in detection.above if len(record) == width > 1] if self._text_columns else []
        self._saw_non_utf8 = False  # in the current record
        self._suspect = "." if self._layout.notation.is_ambiguous else '"' if self._dialect.unquoted else ""
        self._saw_suspect = False  # the current record has `_suspect`, which the sample left ambiguous
        super().__init__(file, start + sum(map(len, head[: detection.lines])))

    def _decode_lines(self, lines: Iterator[bytes]) -> Iterator[str]:
        for line in lines:
            try:
                yield str(line, "utf-8")
            except UnicodeDecodeError:
                self._saw_non_utf8 = True
                yield _decode(line)

    def _scan(self, lines: Iterator[str]) -> Iterator[str]:
        for line in lines:
            if self._suspect in line:
                self._saw_suspect = True
            yield line

    def _skip_records(self, lines: Iterator[bytes]) -> Iterator[bool]:
        quotes, has_columns = self._dialect.quotes, self._layout.width > 1
        escapes = quotes and self._dialect.backslash
        empty = b' \t\r\n"' + self._dialect.separator.encode()
        # All three are numbers: Python finds b'"' in a line ten times as slowly as 34.
        quote, backslash = b'"\\'
        separator = 0 if self._dialect.separator == BLANKS else self._dialect.separator.encode()[0]
        for line in lines:
            if (quotes and quote in line) or (escapes and backslash in line):
                for cells in self._parse_from(line, lines):
                    if isinstance(cells, _Malformed):
                        yield True
                    elif not self._is_skipped(cells):
                        yield any(cells) or (not has_columns and bool(cells))  # "" is an empty text
            elif separator in line or not has_columns or _decode(line).strip():
                yield bool(line.strip(empty))

    def _parse_from(self, line: bytes, lines: Iterator[bytes]) -> Iterator[list[str]]:
        """The records from `line` on, up to one that ends with the last line that was taken.

        An unclosed quotation mark invalidates its own line, and shifts no other.
        """
        self._saw_non_utf8 = self._saw_suspect = True
        with suppress(csv.Error):  # usually a record has one line
            yield next(self._dialect.reader((_decode(line),)), [])
            return
        pending = deque((line,))
        self._offset -= len(line)
        while pending:
            taken: list[bytes] = []
            source = self._take_lines(pending, lines, taken)
            self._saw_non_utf8 = self._saw_suspect = True
            try:
                cells = next(self._dialect.reader(map(_decode, source)), [])
            except csv.Error as error:
                pending.extendleft(reversed(taken[1:]))
                self._offset -= sum(map(len, taken[1:]))
                cells = _Malformed(str(error).replace(repr(NO_SEP), "the end of the line"))
            yield cells

    def _take_lines(self, pending: deque[bytes], lines: Iterator[bytes], taken: list[bytes]) -> Iterator[bytes]:
        """Lines for one record. `self._offset` is where the next one begins."""
        while pending:
            taken.append(pending.popleft())
            self._offset += len(taken[-1])
            yield taken[-1]
            if self._dialect.per_line:
                return
        for line in lines:
            taken.append(line)
            yield line

    def _is_skipped(self, cells: list[str]) -> bool:
        """Whether a record is an empty line in a table of several columns, and so not a row."""
        return self._layout.width > 1 and len(cells) < 2 and not any(map(str.strip, cells))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        rows = None
        if not self._dialect.per_line:
            with suppress(csv.Error):  # then each record is parsed alone
                text = self._decode_lines(self._lines_from(first))
                rows = self._rows(self._dialect.reader(self._scan(text) if self._suspect else text), last - first)
        if rows is None:
            lines = self._lines_from(first)
            rows = self._rows((cells for line in lines for cells in self._parse_from(line, lines)), last - first)
        self._next = (first + len(rows), self._offset)
        return Chunk(list(range(first, first + len(rows))), Table(rows, all_text=True))

    def _rows(self, records: Iterator[list[str]], limit: int) -> list[list[object] | Bad]:
        width, indices = self._layout.width, self._layout.indices
        all_cells = indices == tuple(range(width))
        converts, suspect = self._layout.notation != Notation() or self._dialect.unquoted, self._suspect
        rows: list[list[object] | Bad] = []
        limit = min(limit, max(1, CELLS_AT_ONCE // width))
        while len(rows) < limit:
            cells = next(records, None)
            if cells is None:
                break
            if len(cells) != width:
                if isinstance(cells, _Malformed):
                    rows.append(Bad(f"is not a valid record: {cells.why}"))
                    continue
                if self._is_skipped(cells):
                    continue
                if len(cells) < width or any(cells[width:]):
                    if cells or width > 1:
                        rows.append(Bad(f"has {len(cells)} cells, the others have {width}"))
                        continue
                    cells = [""]
            if self._saw_non_utf8:
                self._saw_non_utf8 = False
                if any(not _is_utf8(cells[index]) for index in self._text_columns):
                    rows.append(Bad("is not UTF-8: save the file as CSV UTF-8"))
                    continue
            if cells in self._headers:  # with numeric columns it would fail to parse
                rows.append(Bad("repeats the header, as in concatenated files"))
            elif converts and (self._saw_suspect or not suspect):
                self._saw_suspect = False
                rows.append(self._convert(cells))
            else:
                rows.append(cells if all_cells else [cells[index] for index in indices])  # type: ignore[arg-type]
        return rows

    def _convert(self, cells: list[str]) -> list[object] | Bad:
        """The cells that the model gets, with numbers in plain notation."""
        if self._dialect.unquoted and _is_quoted(cells[0]):
            return Bad(QUOTED_ERROR)
        found: list[object] = []
        for index in self._layout.indices:
            cell = cells[index]
            if index not in self._text_columns:
                number = self._layout.notation.to_plain(cell)
                if number is None and self._layout.notation.is_ambiguous and "." in cell:
                    return Bad(f"holds {cell[:40]!r}, which {POINT_HINT}")
                if number is None:
                    return Bad(
                        f"holds {cell[:40]!r}, the other numbers have a {self._layout.notation.decimal!r} before decimals"
                    )
                cell = number
            found.append(cell)
        return found


def _decode_sample(line: bytes) -> str:
    """A sample line, decoded leniently: numbers and column names are readable in any encoding."""
    try:
        return line.decode()
    except UnicodeDecodeError:
        return line.decode("cp1252", "replace")


def _decode(line: bytes) -> str:
    return line.decode("utf-8", "surrogateescape")


def _is_quoted(cell: str) -> bool:
    """Whether a string is quoted as CSV quotes one that contains a separator."""
    return re.fullmatch(r'"([^"]|"")*[,;\t"]([^"]|"")*"', cell.strip()) is not None


def _is_utf8(cell: str) -> bool:
    try:
        cell.encode()
    except UnicodeEncodeError:
        return False
    return True
