# Reads delimited text: commas, semicolons, tabs, bars or spaces.
from __future__ import annotations

import csv
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import Marks
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import CELLS_AT_ONCE, HEAD_ROWS, MEMBER_BYTES_MAX, Bad, Budget, Chunk, Table
from idunno.inputs.common.wanted_columns import Wanted
from idunno.inputs.tables.dialects import BLANKS, NONE, POINTS, choose

HEAD_BYTES: Final = 1024 * 1024
"""The sample for format detection has this size or HEAD_ROWS lines, and at least three lines."""


IN_QUOTES: Final = (
    "is in quotation marks, which may belong to the text or to the table: write the name of the column, text, into the "
    "first line, or use .jsonl"
)


class _Wrong(list[str]):
    """A line that is not a valid record. It has no cells."""

    def __init__(self, why: str) -> None:
        super().__init__()
        self.why = why


class Delimited(RecordFile):
    """A text table. `file` holds UTF-8, or bytes of another encoding in cells of text."""

    def __init__(self, file: IO[bytes], want: Wanted) -> None:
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
        whole = not file.read(1)
        choice = choose([_shown(line) for line in head], want, whole=whole)
        self._dialect, self._layout = choice.dialect, choice.layout
        self.note = choice.layout.note
        self._texts = [place for at, place in enumerate(self._layout.places) if want.is_text(at)]
        width = self._layout.width
        self._above = [record for record in choice.above if len(record) == width > 1] if self._texts else []
        self._odd = False  # whether the lines of the record are not all UTF-8
        self._watch = "." if self._layout.marks.unsure else '"' if self._dialect.unquoted else ""
        self._seen = False  # whether the record's lines have something that the sample left ambiguous
        super().__init__(file, start + sum(map(len, head[: choice.lines])))

    def _text(self, lines: Iterator[bytes]) -> Iterator[str]:
        for line in lines:
            try:
                yield str(line, "utf-8")
            except UnicodeDecodeError:
                self._odd = True
                yield _decoded(line)

    def _watched(self, lines: Iterator[str]) -> Iterator[str]:
        for line in lines:
            if self._watch in line:
                self._seen = True
            yield line

    def _records(self, lines: Iterator[bytes]) -> Iterator[bool]:
        quotes, several = self._dialect.quotes, self._layout.width > 1
        escapes = quotes and self._dialect.backslash
        empty = b' \t\r\n"' + self._dialect.separator.encode()
        # All three are numbers: Python finds b'"' in a line ten times as slowly as 34.
        quote, backslash = b'"\\'
        separator = 0 if self._dialect.separator == BLANKS else self._dialect.separator.encode()[0]
        for line in lines:
            if (quotes and quote in line) or (escapes and backslash in line):
                for cells in self._parsed(line, lines):
                    if isinstance(cells, _Wrong):
                        yield True
                    elif not self._is_skipped(cells):
                        yield any(cells) or (not several and bool(cells))  # "" is an empty text
            elif separator in line or not several or _decoded(line).strip():
                yield bool(line.strip(empty))

    def _parsed(self, line: bytes, lines: Iterator[bytes]) -> Iterator[list[str]]:
        """The records from `line` on, up to one that ends with the last line that was taken.

        An unclosed quotation mark invalidates its own line, and shifts no other.
        """
        self._odd = self._seen = True
        with suppress(csv.Error):  # usually a record has one line
            yield next(self._dialect.reader((_decoded(line),)), [])
            return
        again = deque((line,))
        self._at -= len(line)
        while again:
            taken: list[bytes] = []
            source = self._taken(again, lines, taken)
            self._odd = self._seen = True
            try:
                cells = next(self._dialect.reader(map(_decoded, source)), [])
            except csv.Error as error:
                again.extendleft(reversed(taken[1:]))
                self._at -= sum(map(len, taken[1:]))
                cells = _Wrong(str(error).replace(repr(NONE), "the end of the line"))
            yield cells

    def _taken(self, again: deque[bytes], lines: Iterator[bytes], taken: list[bytes]) -> Iterator[bytes]:
        """Lines for one record. `self._at` is where the next one begins."""
        while again:
            taken.append(again.popleft())
            self._at += len(taken[-1])
            yield taken[-1]
            if self._dialect.alone:
                return
        for line in lines:
            taken.append(line)
            yield line

    def _is_skipped(self, cells: list[str]) -> bool:
        """Whether a record is an empty line in a table of several columns, and so not a row."""
        return self._layout.width > 1 and len(cells) < 2 and not any(map(str.strip, cells))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        rows = None
        if not self._dialect.alone:
            with suppress(csv.Error):  # then each record is parsed alone
                text = self._text(self._from(first))
                rows = self._rows(self._dialect.reader(self._watched(text) if self._watch else text), last - first)
        if rows is None:
            lines = self._from(first)
            rows = self._rows((cells for line in lines for cells in self._parsed(line, lines)), last - first)
        self._next = (first + len(rows), self._at)
        return Chunk(list(range(first, first + len(rows))), Table(rows, written=True))

    def _rows(self, records: Iterator[list[str]], most: int) -> list[list[object] | Bad]:
        width, places = self._layout.width, self._layout.places
        all_cells = places == tuple(range(width))
        plain, watch = self._layout.marks != Marks() or self._dialect.unquoted, self._watch
        rows: list[list[object] | Bad] = []
        most = min(most, max(1, CELLS_AT_ONCE // width))
        while len(rows) < most:
            cells = next(records, None)
            if cells is None:
                break
            if len(cells) != width:
                if isinstance(cells, _Wrong):
                    rows.append(Bad(f"is not a valid record: {cells.why}"))
                    continue
                if self._is_skipped(cells):
                    continue
                if len(cells) < width or any(cells[width:]):
                    if cells or width > 1:
                        rows.append(Bad(f"has {len(cells)} cells, the others have {width}"))
                        continue
                    cells = [""]
            if self._odd:
                self._odd = False
                if any(not _is_utf8(cells[place]) for place in self._texts):
                    rows.append(Bad("is not UTF-8: save the file as CSV UTF-8"))
                    continue
            if cells in self._above:  # with numeric columns it would fail to parse
                rows.append(Bad("repeats the header, as in concatenated files"))
            elif plain and (self._seen or not watch):
                self._seen = False
                rows.append(self._plain(cells))
            else:
                rows.append(cells if all_cells else [cells[place] for place in places])  # type: ignore[arg-type]
        return rows

    def _plain(self, cells: list[str]) -> list[object] | Bad:
        """The cells that the model gets, with numbers in plain notation."""
        if self._dialect.unquoted and _is_quoted(cells[0]):
            return Bad(IN_QUOTES)
        found: list[object] = []
        for place in self._layout.places:
            cell = cells[place]
            if place not in self._texts:
                number = self._layout.marks.plain(cell)
                if number is None and self._layout.marks.unsure and "." in cell:
                    return Bad(f"holds {cell[:40]!r}, which {POINTS}")
                if number is None:
                    return Bad(
                        f"holds {cell[:40]!r}, the other numbers have a {self._layout.marks.decimal!r} before decimals"
                    )
                cell = number
            found.append(cell)
        return found


def _shown(line: bytes) -> str:
    """A sample line, decoded leniently: numbers and column names are readable in any encoding."""
    try:
        return line.decode()
    except UnicodeDecodeError:
        return line.decode("cp1252", "replace")


def _decoded(line: bytes) -> str:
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
