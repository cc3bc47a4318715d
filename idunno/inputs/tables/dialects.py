# The separator and the quotes of a text table, decided from its
# first lines.
#
# Rule 1: of all separators, the right one is that with which the head is a table that the model can
#         use. If two are possible, the file is refused.
from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import Marks, is_number, is_thousand
from idunno.inputs.common.rows import HEAD_ROWS, MEMBER_BYTES_MAX
from idunno.inputs.common.wanted_columns import Wanted, is_usual, names_text
from idunno.inputs.tables.layout import SAMPLE, Layout, header_of_texts, is_blank, lay

NONE: Final = "\uffff"
"""Separates nothing, because no text has it: each line is one cell."""
BLANKS: Final = " "
SEPARATORS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars", BLANKS: "blanks", NONE: "lines"}

POINTS: Final = (
    "may have a decimal point or a point between thousands: write numbers without points between thousands, and commas "
    "between cells"
)

_BROKEN: Final = "\ufffe"
"""The only cell of a line that is no record: no file has it, and the line is not empty."""

csv.field_size_limit(MEMBER_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Dialect:
    separator: str
    quotes: bool = True
    backslash: bool = False  # stands before a quote inside of quotes
    spaced: bool = False  # a blank follows each separator
    alone: bool = False  # each line is a record, whatever opens in it
    unquoted: bool = False  # no line of the head begins with a quotation mark

    def reader(self, lines: Iterable[str]) -> Iterator[list[str]]:
        """The records. It raises csv.Error for one that is malformed, and goes on with the next."""
        if self.separator == BLANKS:
            lines = (line.rstrip() for line in lines)
        return csv.reader(
            lines,
            delimiter=self.separator,
            quoting=csv.QUOTE_MINIMAL if self.quotes else csv.QUOTE_NONE,
            escapechar="\\" if self.backslash else None,
            skipinitialspace=self.spaced or self.separator == BLANKS,
            strict=True,
        )


@dataclass(frozen=True, slots=True)
class Choice:
    dialect: Dialect
    layout: Layout
    lines: int  # above the first query
    above: list[list[str]]  # the records there


def choose(lines: Sequence[str], want: Wanted, *, whole: bool) -> Choice:
    """How the table is written. `whole`: the lines are all that it has. Raises InvalidArgument."""
    said = 0
    separators = list(SEPARATORS)
    if lines and lines[0].lower().startswith("sep=") and len(lines[0].rstrip("\r\n")) == 5:  # Excel obeys it, too
        said, separators = 1, [lines[0][4]]
    lines = lines[said:]
    heads = {}
    for separator in separators:
        if separator == NONE or any(separator in line for line in lines) or said:
            heads[separator] = _head(lines, separator, whole=whole)
    if want.one_text and NONE in heads:
        heads[NONE] = _line_by_line(lines, heads[NONE], want)
    picked = _text(heads, want) if want.one_text and not said else _numbers(heads, want)
    head = heads[picked[0]]
    first = picked[1].first
    return Choice(head.dialect, picked[1], said + head.starts[first], head.records[:first])


@dataclass(frozen=True, slots=True)
class _Head:
    dialect: Dialect
    records: list[list[str]]
    starts: list[int]  # the lines before each record
    errors: int
    note: str = ""


def _head(lines: Sequence[str], separator: str, *, whole: bool) -> _Head:
    """The first records, with the quotes that make them right."""
    usual = Dialect(separator, spaced=any(f'{separator} "' in line for line in lines))
    ways = [replace(usual, backslash=True)] if _has_backslashes(lines) else []
    for way in (*ways, usual):
        head = _parsed(lines, way, whole=whole)
        if not head.errors:
            return head
    bare = _parsed(lines, replace(usual, quotes=False), whole=whole)
    return bare if _is_bare(bare.records) else head


def _line_by_line(lines: Sequence[str], head: _Head, want: Wanted) -> _Head:
    """The head of a file with one text in each record. Below the name of the column, quotes are
    those of a table, and a text may have several lines. Without one each line is a text, unless all
    texts are in quotes."""
    records = [(lines[start], end - start) for start, end in pairwise(head.starts) if lines[start].strip()]
    if not records:
        return head
    top = next((record for record in head.records if not is_blank(record)), [""])[0]
    named = names_text(top, want)
    texts = records[1:] if named else records
    spans = any(size > 1 for _, size in texts)
    plain = [line for line, _ in texts if not line.startswith('"')]
    odd = any('"' in line for line in plain)  # no program writes that beside texts in quotes
    sound = not head.errors and 2 * head.starts[-1] >= len(lines)  # else one text has most of the lines
    if sound and ((named and not (odd and spans)) or (not plain and len(texts) > 1)):
        return head
    alone = _alone(lines, replace(head.dialect, quotes=True, alone=True))
    marked = [line for line in lines if line.startswith('"')]
    needed = all(re.search(r'[,;\t"]', line.strip()[1:-1]) for line in marked)
    if marked and not odd and needed and not alone.errors:
        return alone
    if alone.errors and 2 * len(marked) > len(lines) and 2 * alone.errors < len(marked):
        return alone  # a table with some wrong lines
    note = "quotation marks open in one line and close in another: each line was taken as a text"
    bare = _parsed(lines, replace(head.dialect, quotes=False, backslash=False, unquoted=not marked), whole=True)
    return replace(bare, note=note if spans and not head.errors else "")


def _alone(lines: Sequence[str], dialect: Dialect) -> _Head:
    """The head with a record in each line."""
    records: list[list[str]] = []
    errors = 0
    for line in lines:
        try:
            records.append(next(dialect.reader((line,)), []))
        except csv.Error:
            errors += 1
            records.append([_BROKEN])
    return _Head(dialect, records, list(range(len(lines) + 1)), errors)


def _is_bare(records: Sequence[Sequence[str]]) -> bool:
    """Whether quotes are nothing but characters of the texts."""
    cells = (cell for record in records for cell in record if len(cell) > 1)
    return len({len(record) for record in records if record}) == 1 and not any(
        cell[0] == cell[-1] == '"' for cell in cells
    )


def _has_backslashes(lines: Sequence[str]) -> bool:
    """Whether a backslash stands before quotes and other backslashes, and nowhere else. Two of them
    before a quote prove nothing: a text may end so."""
    before_quotes = any('\\"' in line.replace("\\\\", "") for line in lines)
    return before_quotes and not any("\\" in re.sub(r'\\["\\]', "", line) for line in lines)


def _parsed(lines: Sequence[str], dialect: Dialect, *, whole: bool) -> _Head:
    records: list[list[str]] = []
    starts = [0]
    errors = 0
    reader = dialect.reader(lines)
    while len(records) < HEAD_ROWS:
        try:
            records.append(next(reader))
        except StopIteration:
            break
        except csv.Error:
            if reader.line_num >= len(lines) and not whole:  # type: ignore[attr-defined]
                break  # the record goes on after the head
            errors += 1
            records.append([_BROKEN])
        starts.append(reader.line_num)  # type: ignore[attr-defined]
    return _Head(dialect, records, starts, errors)


def _numbers(heads: dict[str, _Head], want: Wanted) -> tuple[str, Layout]:
    """The separator with which the head is a table of numbers, or of several columns."""
    found: dict[str, Layout] = {}
    refused: dict[str, InvalidArgument] = {}
    for separator, head in heads.items():
        if separator == NONE and want.width != 1 and len(heads) > 1:
            continue
        try:
            found[separator] = lay(head.records, want)
        except InvalidArgument as error:
            refused[separator] = error
    right = {separator: layout for separator, layout in found.items() if layout.right >= 0.5}
    right = {separator: layout for separator, layout in right.items() if layout.named} or right
    if BLANKS in right and any(
        record[0].endswith(separator) for record in heads[BLANKS].records if record for separator in right
    ):
        del right[BLANKS]  # a blank follows each comma
    if NONE in right and (other := _in_header(heads, right[NONE])) is not None:
        del right[NONE], found[NONE]
        if other in refused:
            raise InvalidArgument(
                f"{refused[other]}. If it is one column with decimal commas: write a name without a comma above it"
            )
    if len(right) > 1:
        cells = {separator: _cells(heads[separator], layout) for separator, layout in right.items()}
        first = next(iter(cells))
        if any(cells[separator] != cells[first] for separator in cells):
            ways = " or ".join(SEPARATORS[separator] for separator in right)
            raise InvalidArgument(f"the input can be read with {ways} between its cells: start it with the line sep=;")
    if right:
        separator, layout = next(iter(right.items()))
        return separator, _with_points(heads[separator], layout, want)
    likeliest = max((*found, *refused), key=lambda separator: _regular(heads[separator].records))
    if likeliest in refused:
        raise refused[likeliest]
    return likeliest, found[likeliest]


def _in_header(heads: dict[str, _Head], column: Layout) -> str | None:
    """The separator that the header and the rows have of what else would be one column."""
    cells = [record[0] for record in heads[NONE].records[: column.first + SAMPLE] if not is_blank(record)]
    names = [cell for cell in cells if not is_number(cell)]
    for separator, head in heads.items():
        part, _ = _regular(head.records)
        if separator == NONE or part < 0.5:
            continue
        if any(separator in name for name in names) or heads[NONE].errors > head.errors:
            return separator
    return None


def _with_points(head: _Head, layout: Layout, want: Wanted) -> Layout:
    """The layout with what points in numbers mean. German spreadsheets write 1.500 for 1500, and
    semicolons between cells. Raises InvalidArgument if all numbers with points could be such."""
    separator = head.dialect.separator
    places = [place for at, place in enumerate(layout.places) if not want.is_text(at)]
    rows = (row for row in head.records[layout.first :] if len(row) == layout.width)
    pointed = [row[place].strip() for row in rows for place in places if "." in row[place]]
    if layout.marks.decimal == ",":
        if pointed and not layout.marks.thousands and all(map(is_thousand, pointed)):
            return replace(layout, marks=Marks(",", "."))
        bare = separator == NONE and not layout.first
        return _noted(layout, "the input was read as one column with decimal commas") if bare else layout
    if layout.marks != Marks() or separator in (",", "|", BLANKS) or not all(map(is_thousand, pointed)):
        return layout
    if not pointed:
        return replace(layout, marks=Marks(unsure=True)) if separator == ";" else layout
    if separator == ";":
        raise InvalidArgument(f"{pointed[0]} {POINTS}")
    return _noted(layout, f"{pointed[0]} was read with a decimal point")


def _noted(layout: Layout, note: str) -> Layout:
    return replace(layout, note="; ".join(filter(None, (layout.note, note))))


def _regular(records: Sequence[Sequence[str]]) -> tuple[float, int]:
    """(how many records have the usual number of cells, that number): the likeliest table is the
    greatest."""
    counts = [len(record) for record in records if not is_blank(record)]
    usual = max(set(counts), key=counts.count, default=0)
    return (counts.count(usual) / len(counts) if usual > 1 else 0.0), usual


def _cells(head: _Head, layout: Layout) -> list[list[str]]:
    rows = [row for row in head.records[layout.first :] if len(row) == layout.width]
    return [[row[place].strip() for place in layout.places] for row in rows]


def _text(heads: dict[str, _Head], want: Wanted) -> tuple[str, Layout]:
    """For a model of one text: a table if the file is one, else each line is a text."""
    for separator, head in heads.items():
        if separator in (NONE, BLANKS):
            continue
        records = [record for record in head.records if not is_blank(record)]
        above = header_of_texts(records) if records else 0
        records = records[above:]
        if len(records) < 2 or len(records[0]) < 2:
            continue
        names = records[0]
        named = any(map(is_usual, names)) and not any(len(name) > 40 or is_number(name) for name in names)
        even = len({len(record) for record in records}) == 1
        if (named and not above) or (
            even and not any(cell.startswith(" ") for record in records for cell in record[1:])
        ):
            return separator, lay(head.records, want)
    layout = lay(heads[NONE].records, want)
    return NONE, _noted(layout, heads[NONE].note) if heads[NONE].note else layout
