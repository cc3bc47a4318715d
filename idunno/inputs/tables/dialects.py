# Detects the separator and quoting of delimited text from its first lines.
#
# Rule 1: the right separator is the one with which the sample is a table that the model can use. If
#         two are possible, the file is refused.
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
from idunno.inputs.common.wanted_columns import Wanted, is_text_name, names_text
from idunno.inputs.tables.layout import SAMPLE, Layout, detect_layout, header_of_texts, is_blank

NONE: Final = "\uffff"
"""Separates nothing, because no text has it: each line is one cell."""
BLANKS: Final = " "
SEPARATORS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars", BLANKS: "blanks", NONE: "lines"}

POINTS: Final = (
    "may have a decimal point or a point between thousands: write numbers without points between thousands, and commas "
    "between cells"
)

_BROKEN: Final = "\ufffe"
"""The only cell of a malformed line: no file has it, and the line is not empty."""

csv.field_size_limit(MEMBER_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Dialect:
    separator: str
    quotes: bool = True
    backslash: bool = False  # escapes a quote inside quotes
    spaced: bool = False  # a blank follows each separator
    alone: bool = False  # each line is a record, even with an unclosed quote
    unquoted: bool = False  # no line of the sample begins with a quotation mark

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
    lines: int  # above the first row
    above: list[list[str]]  # the records there


def choose(lines: Sequence[str], want: Wanted, *, whole: bool) -> Choice:
    """Detect the dialect and layout. `whole`: these are all the lines. Raises InvalidArgument."""
    sep_lines = 0
    separators = list(SEPARATORS)
    if lines and lines[0].lower().startswith("sep=") and len(lines[0].rstrip("\r\n")) == 5:  # Excel obeys it, too
        sep_lines, separators = 1, [lines[0][4]]
    lines = lines[sep_lines:]
    samples = {}
    for separator in separators:
        if separator == NONE or any(separator in line for line in lines) or sep_lines:
            samples[separator] = _sample(lines, separator, whole=whole)
    if want.one_text and NONE in samples:
        samples[NONE] = _line_by_line(lines, samples[NONE], want)
    picked = _text(samples, want) if want.one_text and not sep_lines else _numbers(samples, want)
    sample = samples[picked[0]]
    first = picked[1].first
    return Choice(sample.dialect, picked[1], sep_lines + sample.starts[first], sample.records[:first])


@dataclass(frozen=True, slots=True)
class _Sample:
    dialect: Dialect
    records: list[list[str]]
    starts: list[int]  # the lines before each record
    errors: int
    note: str = ""


def _sample(lines: Sequence[str], separator: str, *, whole: bool) -> _Sample:
    """The first records, with the quoting under which they parse."""
    usual = Dialect(separator, spaced=any(f'{separator} "' in line for line in lines))
    candidates = [replace(usual, backslash=True)] if _has_backslashes(lines) else []
    for candidate in (*candidates, usual):
        sample = _parsed(lines, candidate, whole=whole)
        if not sample.errors:
            return sample
    bare = _parsed(lines, replace(usual, quotes=False), whole=whole)
    return bare if _is_bare(bare.records) else sample


def _line_by_line(lines: Sequence[str], sample: _Sample, want: Wanted) -> _Sample:
    """The sample of a file with one string per record. Below a column name, quotes are CSV quotes,
    and a string may span lines. Without one each line is a string, unless all are quoted."""
    records = [(lines[start], end - start) for start, end in pairwise(sample.starts) if lines[start].strip()]
    if not records:
        return sample
    top = next((record for record in sample.records if not is_blank(record)), [""])[0]
    named = names_text(top, want)
    texts = records[1:] if named else records
    spans = any(size > 1 for _, size in texts)
    plain = [line for line, _ in texts if not line.startswith('"')]
    odd = any('"' in line for line in plain)  # no program writes that beside strings in quotes
    sound = not sample.errors and 2 * sample.starts[-1] >= len(lines)  # else one string has most of the lines
    if sound and ((named and not (odd and spans)) or (not plain and len(texts) > 1)):
        return sample
    alone = _alone(lines, replace(sample.dialect, quotes=True, alone=True))
    marked = [line for line in lines if line.startswith('"')]
    needed = all(re.search(r'[,;\t"]', line.strip()[1:-1]) for line in marked)
    if marked and not odd and needed and not alone.errors:
        return alone
    if alone.errors and 2 * len(marked) > len(lines) and 2 * alone.errors < len(marked):
        return alone  # a table with some wrong lines
    note = "quotation marks open in one line and close in another: each line was taken as a string"
    bare = _parsed(lines, replace(sample.dialect, quotes=False, backslash=False, unquoted=not marked), whole=True)
    return replace(bare, note=note if spans and not sample.errors else "")


def _alone(lines: Sequence[str], dialect: Dialect) -> _Sample:
    """The sample with a record in each line."""
    records: list[list[str]] = []
    errors = 0
    for line in lines:
        try:
            records.append(next(dialect.reader((line,)), []))
        except csv.Error:
            errors += 1
            records.append([_BROKEN])
    return _Sample(dialect, records, list(range(len(lines) + 1)), errors)


def _is_bare(records: Sequence[Sequence[str]]) -> bool:
    """Whether quotes are nothing but characters of the strings."""
    cells = (cell for record in records for cell in record if len(cell) > 1)
    return len({len(record) for record in records if record}) == 1 and not any(
        cell[0] == cell[-1] == '"' for cell in cells
    )


def _has_backslashes(lines: Sequence[str]) -> bool:
    """Whether backslashes occur before quotes and other backslashes, and nowhere else. Two before a
    quote prove nothing: a string may end with one."""
    before_quotes = any('\\"' in line.replace("\\\\", "") for line in lines)
    return before_quotes and not any("\\" in re.sub(r'\\["\\]', "", line) for line in lines)


def _parsed(lines: Sequence[str], dialect: Dialect, *, whole: bool) -> _Sample:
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
                break  # the record continues after the sample
            errors += 1
            records.append([_BROKEN])
        starts.append(reader.line_num)  # type: ignore[attr-defined]
    return _Sample(dialect, records, starts, errors)


def _numbers(samples: dict[str, _Sample], want: Wanted) -> tuple[str, Layout]:
    """The separator with which the sample is a table of numbers, or of several columns."""
    found: dict[str, Layout] = {}
    refused: dict[str, InvalidArgument] = {}
    for separator, sample in samples.items():
        if separator == NONE and want.width != 1 and len(samples) > 1:
            continue
        try:
            found[separator] = detect_layout(sample.records, want)
        except InvalidArgument as error:
            refused[separator] = error
    right = {separator: layout for separator, layout in found.items() if layout.right >= 0.5}
    right = {separator: layout for separator, layout in right.items() if layout.named} or right
    if BLANKS in right and any(
        record[0].endswith(separator) for record in samples[BLANKS].records if record for separator in right
    ):
        del right[BLANKS]  # a blank follows each comma
    if NONE in right and (other := _in_header(samples, right[NONE])) is not None:
        del right[NONE], found[NONE]
        if other in refused:
            raise InvalidArgument(
                f"{refused[other]}. If it is one column with decimal commas: write a name without a comma above it"
            )
    if len(right) > 1:
        cells = {separator: _cells(samples[separator], layout) for separator, layout in right.items()}
        first = next(iter(cells))
        if any(cells[separator] != cells[first] for separator in cells):
            candidates = " or ".join(SEPARATORS[separator] for separator in right)
            raise InvalidArgument(
                f"the input can be read with {candidates} between its cells: start it with the line sep=;"
            )
    if right:
        separator, layout = next(iter(right.items()))
        return separator, _with_points(samples[separator], layout, want)
    likeliest = max((*found, *refused), key=lambda separator: _regular(samples[separator].records))
    if likeliest in refused:
        raise refused[likeliest]
    return likeliest, found[likeliest]


def _in_header(samples: dict[str, _Sample], column: Layout) -> str | None:
    """The separator that header and rows share in what would otherwise be one column."""
    cells = [record[0] for record in samples[NONE].records[: column.first + SAMPLE] if not is_blank(record)]
    names = [cell for cell in cells if not is_number(cell)]
    for separator, sample in samples.items():
        part, _ = _regular(sample.records)
        if separator == NONE or part < 0.5:
            continue
        if any(separator in name for name in names) or samples[NONE].errors > sample.errors:
            return separator
    return None


def _with_points(sample: _Sample, layout: Layout, want: Wanted) -> Layout:
    """Decide what points in numbers mean. German spreadsheets write 1.500 for 1500, with semicolons
    between cells. Raises InvalidArgument if all numbers with points are ambiguous."""
    separator = sample.dialect.separator
    places = [place for at, place in enumerate(layout.places) if not want.is_text(at)]
    rows = (row for row in sample.records[layout.first :] if len(row) == layout.width)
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
    """(the share of records with the most common cell count, that count): greatest for the
    likeliest table."""
    counts = [len(record) for record in records if not is_blank(record)]
    usual = max(set(counts), key=counts.count, default=0)
    return (counts.count(usual) / len(counts) if usual > 1 else 0.0), usual


def _cells(sample: _Sample, layout: Layout) -> list[list[str]]:
    rows = [row for row in sample.records[layout.first :] if len(row) == layout.width]
    return [[row[place].strip() for place in layout.places] for row in rows]


def _text(samples: dict[str, _Sample], want: Wanted) -> tuple[str, Layout]:
    """For a model of one string: a table if the file is one, else one string per line."""
    for separator, sample in samples.items():
        if separator in (NONE, BLANKS):
            continue
        records = [record for record in sample.records if not is_blank(record)]
        above = header_of_texts(records) if records else 0
        records = records[above:]
        if len(records) < 2 or len(records[0]) < 2:
            continue
        names = records[0]
        named = any(map(is_text_name, names)) and not any(len(name) > 40 or is_number(name) for name in names)
        even = len({len(record) for record in records}) == 1
        if (named and not above) or (
            even and not any(cell.startswith(" ") for record in records for cell in record[1:])
        ):
            return separator, detect_layout(sample.records, want)
    layout = detect_layout(samples[NONE].records, want)
    return NONE, _noted(layout, samples[NONE].note) if samples[NONE].note else layout
