# Reads delimited text: commas, semicolons, tabs, bars or spaces.
from __future__ import annotations

import csv
import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import BOOLEANS, POINT_HINT, UNKNOWN, Notation, is_number, notation_of
from idunno.inputs.common.column_matching import ColumnSpec
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import CELLS_AT_ONCE, ArrowRows, Bad, Budget, Chunk, Table
from idunno.inputs.common.text_head import decode_sample, read_head
from idunno.inputs.tables import plain_text
from idunno.inputs.tables.constants import Constant, inserted, with_columns
from idunno.inputs.tables.dialects import BLANKS, NO_SEP, detect_dialect
from idunno.inputs.tables.escapes import AMBIGUOUS, Quoting
from idunno.inputs.tables.kept import kept_columns, of_text
from idunno.models.plans import Index

BACKSLASH: Final = ord("\\")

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

    def __init__(
        self, file: IO[bytes], want: ColumnSpec, index: Index | None = None, constants: Sequence[Constant] = ()
    ) -> None:
        self._constants = constants
        start, (head, is_whole, sampled) = file.tell(), read_head(file)
        sample = [decode_sample(line) for line in head]
        detection = detect_dialect(sample, want, at_eof=is_whole)
        self._escapes = None if detection.dialect.is_settled(sample) else detection.dialect.escapes()
        self._dialect, self._layout = detection.dialect, detection.layout
        self.note = detection.layout.note
        numbers, width = set(want.numbers(self._layout.indices)), self._layout.width
        self._text_columns = dict.fromkeys(index for index in self._layout.indices if index not in numbers)
        self._skips_blank_lines = width > 1 or want.is_literal
        self.has_header = bool(self._layout.header) if width > 1 else None
        above, body = detection.records[: self._layout.first], detection.records[self._layout.first :]
        has_strings = self._text_columns or want.is_untyped
        self._headers = [record for record in above if len(record) == width > 1] if has_strings else []
        self._header_lines = [line.strip() for line in head[: detection.lines]] if self._headers else []
        self._kept = kept_columns(self._layout.header, want)
        self._read_columns = [*(self._layout.indices if want.is_untyped else self._text_columns), *self._kept.values()]
        self._arrow_types = _arrow_types(body, self._layout.indices, self._read_columns)
        self._is_untyped = want.is_untyped
        self._saw_non_utf8 = False  # in the current record
        self._suspect = "." if self._layout.notation.is_ambiguous else '"' if self._dialect.unquoted else ""
        self._saw_suspect = False  # the current record has `_suspect`, which the sample left ambiguous
        self.notations: dict[int, Notation] = {}
        """Of the model's columns without a declared type, if they may have decimal commas."""
        has_bare_commas = self._dialect.separator == NO_SEP and {",", '"'} & set("".join(sample)) == {","}
        if want.inferred and (self._dialect.separator == ";" or has_bare_commas):
            self.notations = _notations(body, self._layout.indices, want)
        super().__init__(file, start + sum(map(len, head[: detection.lines])), index, sampled)

    @property
    def used(self) -> list[str]:
        """The header's names of the model's columns."""
        return [name for index in self._layout.indices for name in self._layout.header[index : index + 1]]

    def _may_escape(self, text: bytes) -> bool:
        return self._escapes is not None and BACKSLASH in text and b'\\"' in text

    def _decode_lines(self, lines: Iterator[bytes]) -> Iterator[str]:
        for line in lines:
            if BACKSLASH in line and self._may_escape(line):
                raise csv.Error("the line's meaning depends on its whole record")
            try:
                yield str(line, "utf-8")
            except UnicodeDecodeError:
                self._saw_non_utf8 = True
                yield _decode(line)

    def _watch(self, lines: Iterator[str]) -> Iterator[str]:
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
            elif separator in line or not self._skips_blank_lines or _decode(line).strip():
                yield bool(line.strip(empty))

    def _parse_from(self, line: bytes, lines: Iterator[bytes]) -> Iterator[list[str]]:
        """The records from `line` on, up to one that ends with the last line that was taken.

        An unclosed quotation mark invalidates its own line, and shifts no other.
        """
        self._saw_non_utf8 = self._saw_suspect = True
        if not self._may_escape(line):
            with suppress(csv.Error):  # usually a record has one line
                yield next(self._dialect.reader((_decode(line),)), [])
                return
        pending = deque((line,))
        self._offset -= len(line)
        while pending:
            taken: list[bytes] = []
            cells = self._record(map(_decode, self._take_lines(pending, lines, taken)))
            size = 1 if isinstance(cells, _Malformed) else len(taken)
            if self._escapes is not None and any(map(self._may_escape, taken)):
                later = () if self._dialect.per_line else self._take_lines(pending, lines, taken)
                cells, size = self._escaped_record(chain(taken[:], later), taken) or (cells, size)
            self._has_looked_ahead |= isinstance(cells, _Malformed) or size < len(taken)
            pending.extendleft(reversed(taken[size:]))
            self._offset -= sum(map(len, taken[size:]))
            self._saw_non_utf8 = self._saw_suspect = True
            yield cells

    def _record(self, lines: Iterable[str]) -> list[str]:
        try:
            return next(self._dialect.reader(lines), [])
        except csv.Error as error:
            return _Malformed(str(error).replace(repr(NO_SEP), "the end of the line"))

    def _escaped_record(self, source: Iterator[bytes], taken: list[bytes]) -> tuple[list[str], int] | None:
        """The cells and the line count of the first record, if it has Spark's quoting. `taken`
        has each line that `source` has given. Raises InvalidArgument."""
        assert self._escapes is not None
        verdict = self._escapes.judge(map(_decode, source), self._layout.width)
        self._has_looked_ahead |= verdict.has_run_out
        if verdict.quoting is Quoting.BOTH:
            raise InvalidArgument(f"the record that begins with {decode_sample(taken[0]).strip()[:60]!r} {AMBIGUOUS}")
        if verdict.quoting is not Quoting.SPARK:
            return None
        return self._record([self._escapes.requoted(_decode(b"".join(taken[: verdict.lines])))]), verdict.lines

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
        """Whether a record is an empty line that is no row. In one column, "" is an empty cell."""
        is_blank = len(cells) < 2 and not any(map(str.strip, cells))
        return self._skips_blank_lines and is_blank and (self._layout.width > 1 or cells != [""])

    def _is_plain(self, block: bytes) -> bool:
        dialect = self._dialect
        is_odd = dialect.spaced or dialect.per_line or dialect.backslash or dialect.separator in (BLANKS, NO_SEP)
        return self._layout.width > 1 and dialect.separator.isascii() and not is_odd and not self._may_escape(block)

    def _count_plain(self, block: bytes) -> int | None:
        separator, quotes = self._dialect.separator.encode(), self._dialect.quotes
        return plain_text.count_records(block, separator, quotes=quotes) if self._is_plain(block) else None

    def _parse_plain(self, block: bytes) -> Any:
        layout, separator = self._layout, self._dialect.separator.encode()
        if not self._is_plain(block) or (layout.notation.is_ambiguous and b"." in block):
            return None
        kept_numbers = set(self._kept.values()) & set(layout.indices) - set(self._text_columns)
        if (self._is_untyped or kept_numbers) and layout.notation not in (Notation(), Notation(is_ambiguous=True)):
            return None
        has_numbers = any(kind != "string" for kind in self._arrow_types.values())  # which reject a header
        if not has_numbers and any(separator in line and line in block for line in self._header_lines):
            return None
        arguments = block, separator, layout.width, self._arrow_types
        table = plain_text.parse_records(*arguments, quotes=self._dialect.quotes, decimal=layout.notation.decimal)
        return table if table is None or self._is_untyped else plain_text.with_numbers(table, kept_numbers)

    def _chunk_of(self, ids: range, table: Any) -> Chunk:
        names = set(table.column_names)
        used = [name if (name := f"number {index}") in names else str(index) for index in self._layout.indices]
        kept = of_text({name: table[str(index)] for name, index in self._kept.items()}) if self._kept else None
        return Chunk(ids, ArrowRows(with_columns(table.select(used), self._constants), all_text=True), kept)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        found = None
        if not self._dialect.per_line:
            with suppress(csv.Error):  # then each record is parsed alone
                text = self._decode_lines(self._lines_from(first))
                found = self._rows(self._dialect.reader(self._watch(text) if self._suspect else text), last - first)
        if found is None:
            lines = self._lines_from(first)
            found = self._rows((cells for line in lines for cells in self._parse_from(line, lines)), last - first)
        rows, records = found
        if added := [constant.cell for constant in self._constants]:
            rows = [row if isinstance(row, Bad) else inserted(row, self._constants, added) for row in rows]
        self._next = (first + len(rows), self._offset)
        kept = {name: [_kept_cell(cells, index) for cells in records] for name, index in self._kept.items()}
        return Chunk(range(first, first + len(rows)), Table(rows, all_text=True), of_text(kept) if kept else None)

    def _rows(self, records: Iterator[list[str]], limit: int) -> tuple[list[list[object] | Bad], list[list[str]]]:
        """The rows, and the record of each."""
        width, indices = self._layout.width, self._layout.indices
        all_cells = indices == tuple(range(width))
        converts, suspect = self._layout.notation != Notation() or self._dialect.unquoted, self._suspect
        rows: list[list[object] | Bad] = []
        taken: list[list[str]] = []
        limit = min(limit, max(1, CELLS_AT_ONCE // width))
        while len(rows) < limit:
            cells = next(records, None)
            if cells is None:
                break
            taken[len(rows) :] = [cells]
            if len(cells) != width or width == 1:
                if not isinstance(cells, _Malformed) and self._is_skipped(cells):
                    continue
                if fault := self._shape_fault(cells):
                    rows.append(Bad(fault))
                    continue
                cells[width:] = [""] * (width - len(cells))
            if self._saw_non_utf8:
                self._saw_non_utf8 = False
                if any(not _is_utf8(cells[index]) for index in self._read_columns):
                    rows.append(Bad("is not UTF-8: save the file as CSV UTF-8"))
                    continue
            if cells in self._headers:  # with numeric columns it would fail to parse
                rows.append(Bad("repeats the header, as in concatenated files"))
            elif converts and (self._saw_suspect or not suspect):
                self._saw_suspect = False
                rows.append(self._convert(cells))
            else:
                rows.append(cells if all_cells else [cells[index] for index in indices])  # type: ignore[arg-type]
        return rows, taken[: len(rows)]

    def _shape_fault(self, cells: list[str]) -> str:
        """Below a header, a row may omit its empty last cells."""
        width = self._layout.width
        if isinstance(cells, _Malformed):
            return f"is not a valid record: {cells.why}"
        is_short = len(cells) < width > 1
        if any(cells[width:]) or (is_short and (not self._layout.header or self._dialect.separator == BLANKS)):
            return f"has {len(cells)} cells, the others have {width}"
        if is_short and any(self._layout.header[len(cells) :]) and not self._line.endswith(b"\n"):
            return f"has {len(cells)} of {width} cells and no line end, so the file may be cut off: end its last line"
        return ""

    def _convert(self, cells: list[str]) -> list[object] | Bad:
        """The cells that the model gets, with numbers in plain notation."""
        if self._dialect.unquoted and _is_quoted(cells[0]):
            return Bad(QUOTED_ERROR)
        found: list[object] = []
        for index in self._layout.indices:
            cell = cells[index]
            if index not in self._text_columns and (not self._is_untyped or is_number(cell)):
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


def _notations(body: Sequence[list[str]], used: Sequence[int], want: ColumnSpec) -> dict[int, Notation]:
    """Each column's own numbers decide, or else those of all columns. Plain ones are left out."""
    numeric = (at for at in range(len(used)) if not want.is_text(at))
    cells = {at: [cell for record in body for cell in record[used[at] : used[at] + 1]] for at in numeric}
    shown = {notation_of(column, UNKNOWN) for column in cells.values()} - {UNKNOWN}
    usual = shown.pop() if len(shown) == 1 else UNKNOWN
    found = {at: notation_of(cells.get(at, ()), usual) for at in want.inferred}
    return {at: notation for at, notation in found.items() if notation != Notation()}


def _arrow_types(body: Sequence[list[str]], used: Sequence[int], strings: Sequence[int]) -> dict[int, str]:
    """How pyarrow reads each column. Integers are floats too, as for a cell `5.0`."""
    types = {}
    for index in used:
        first = next((cell for record in body for cell in record[index : index + 1] if cell), "")
        types[index] = "bool" if first.lower() in BOOLEANS else "float64"
    return types | dict.fromkeys(strings, "string")


def _kept_cell(cells: list[str], index: int) -> str | None:
    if index >= len(cells):
        return None
    return cells[index] if cells[index].isascii() else cells[index].encode(errors="replace").decode()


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
