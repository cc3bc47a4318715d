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
from idunno.base.text import join_notes
from idunno.inputs.common.cells import POINT_HINT, Notation, is_missing, is_number, may_be_grouped
from idunno.inputs.common.column_matching import ColumnSpec, bare_name, is_text_header, is_text_name
from idunno.inputs.common.rows import HEAD_ROWS, MEMBER_BYTES_MAX
from idunno.inputs.tables.escapes import Escapes, doubled, with_literal_backslashes
from idunno.inputs.tables.layout import (
    SAMPLE_ROWS,
    TITLES_MAX,
    Layout,
    below_comments,
    detect_layout,
    is_blank,
    text_header_index,
    with_full_rows,
)

NO_SEP: Final = "\uffff"
"""A separator that occurs in no text, so that each line is one cell."""
BLANKS: Final = " "
SEPARATORS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars", BLANKS: "blanks", NO_SEP: "lines"}

_LEAST: Final = 1e-6
"""Less than the share of one record in a sample."""
_MALFORMED: Final = "\ufffe"
"""The only cell of a malformed line: no file has it, and the line is not empty."""
_BACKSLASH: Final = re.compile(r'\\\\|\\(?![",;|\s])')
"""One that belongs to the text, whether it is escaped or not."""

csv.field_size_limit(MEMBER_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Dialect:
    separator: str
    quotes: bool = True
    backslash: bool = False  # escapes a quote inside quotes
    spaced: bool = False  # a blank follows each separator
    per_line: bool = False  # each line is a record, even with an unclosed quote
    unquoted: bool = False  # no line of the sample begins with a quotation mark
    has_quoted_cells: bool = False  # with `backslash`: so its writer escapes no separator or line break

    def reader(self, lines: Iterable[str]) -> Iterator[list[str]]:
        """The records. It raises csv.Error for one that is malformed, and goes on with the next."""
        if self.separator == BLANKS:
            lines = (line.rstrip() for line in lines)
        if self.backslash and self.has_quoted_cells:
            lines = with_literal_backslashes(lines, self.separator + " " * self.spaced)
        if self.backslash:  # Python would drop the one of \N or C:\temp
            lines = (_BACKSLASH.sub(r"\\\\", line) if "\\" in line else line for line in lines)
        return csv.reader(
            lines,
            delimiter=self.separator,
            quoting=csv.QUOTE_MINIMAL if self.quotes else csv.QUOTE_NONE,
            escapechar="\\" if self.backslash else None,
            skipinitialspace=self.spaced or self.separator == BLANKS,
            strict=True,
        )

    def escapes(self) -> Escapes:
        return Escapes(self.separator, self.reader, spaced=self.spaced)

    def is_settled(self, lines: Sequence[str]) -> bool:
        """Whether this sample shows how the file writes a quotation mark in a cell."""
        pair = re.compile(rf'""(?<=[^\\"{re.escape(self.separator)}]"")')
        return self.backslash or not self.quotes or any(map(pair.search, lines))


@dataclass(frozen=True, slots=True)
class Detection:
    dialect: Dialect
    layout: Layout
    lines: int  # the number of lines above the first row
    records: list[list[str]]  # of the sample


def detect_dialect(lines: Sequence[str], want: ColumnSpec, *, at_eof: bool) -> Detection:
    """Detect the dialect and layout. `at_eof`: these are all the lines. Raises InvalidArgument."""
    chosen = NO_SEP if len(want.header) == 1 else want.separator
    sep_lines, samples = _samples(lines, chosen, at_eof=at_eof)
    lines = lines[sep_lines:]
    is_one_text = want.is_one_text and not want.header
    samples = {separator: _padded(sample, is_one_text=is_one_text) for separator, sample in samples.items()}
    picked = _table_of_texts(samples, want) if is_one_text and len(samples) > 1 else None
    if picked is None and is_one_text and NO_SEP in samples:
        samples[NO_SEP] = _line_by_line(lines, samples[NO_SEP], want)
        picked = NO_SEP, detect_layout(samples[NO_SEP].records, want)
    picked = picked or _choose_for_table(samples, want)
    sample = samples[picked[0]]
    first, dialect = picked[1].first, sample.dialect
    if want.is_untyped and want.names and not want.is_literal and _is_spaced(sample.records, picked[1], want):
        dialect = replace(dialect, spaced=True)
    return Detection(dialect, picked[1], sep_lines + sample.starts[first], sample.records)


def detect_any_table(lines: Sequence[str], names: Sequence[str], *, at_eof: bool) -> tuple[str, list[list[str]]]:
    """The separator and the first records, for a model that takes any columns. `names`: those that
    it declares."""
    _, samples = _samples(lines, "", at_eof=at_eof)
    declared = set(map(bare_name, names))

    def fit(separator: str) -> tuple[int, float]:
        sample, tops = samples[separator], samples[separator].records[:TITLES_MAX] if declared else ()
        known = max((len(declared.intersection(map(bare_name, top))) for top in tops), default=0)
        if separator == BLANKS:  # texts have them too, so they count least
            return known, 2 * _LEAST * _has_number_column(sample.records, may_lack_name=lines[0][:1] in ' "')
        return known, _LEAST if separator == NO_SEP else _table_share(sample)

    separator = max(sorted(samples, key=f"\t;,|{BLANKS}{NO_SEP}".find), key=fit)
    return separator, _padded(samples[separator]).records


def _table_share(sample: _Sample) -> float:
    """The share of the records that the separator divides as it does the header. A first line
    without it is the name of the only column, unless the others are plainly a table."""
    _, width = _regularity(_padded(sample).records)
    records = sample.records[below_comments(sample.records, width) :]
    filled = [record for record in records if not is_blank(record)]
    if len(filled) > 1 and len(filled[0]) == 1 and not is_blank(records[1]):
        rows = filled[1:SAMPLE_ROWS]
        if any(any(map(is_number, row)) for row in rows):
            is_table = width > 2 or not any(map(is_number, rows[0]))  # else they may be decimal commas
        else:
            is_even = all(len(row) == width and not any(cell[:1] == " " for cell in row) for row in rows)
            is_even = is_even and (width > 2 or len(filled[0][0].split()) > 1)  # else as Doe,Jane below name
            is_table = is_even and sample.dialect.separator in ",\t"  # the others also join the tags in a cell
        if not is_table:
            return 0.0
    return sum(1 < len(record) <= width for record in filled) / max(1, sum(not is_blank(one) for one in sample.records))


def _has_number_column(records: Sequence[Sequence[str]], *, may_lack_name: bool) -> bool:
    """Whether blanks divide the lines evenly, and set numbers apart. `may_lack_name`: the first
    line is as R and pandas print it above an index."""
    top, *rows = [record for record in records[below_comments(records, 0) :] if not is_blank(record)] or [()]
    rows = rows or [top]
    if len(top) < 2 or {len(row) for row in rows} not in ({len(top)}, {len(top) + may_lack_name}):
        return False
    return any(all(is_number(cell) or is_missing(cell) for cell in column) for column in zip(*rows, strict=True))


def _is_spaced(records: Sequence[Sequence[str]], layout: Layout, want: ColumnSpec) -> bool:
    """Whether a blank follows each separator, in the header too. A model whose names have such
    blanks was trained on cells that have them."""
    cells = (cell for record in records if len(record) == layout.width for cell in record[1:] if cell)
    return layout.width > 1 and all(cell[0] == " " for cell in cells) and not any(one[:1] == " " for one in want.names)


@dataclass(frozen=True, slots=True)
class _Sample:
    dialect: Dialect
    records: list[list[str]]
    starts: list[int]  # the line at which each record starts
    errors: int


def _samples(lines: Sequence[str], chosen: str, *, at_eof: bool) -> tuple[int, dict[str, _Sample]]:
    """How many lines name the separator, and a sample for each possible one."""
    sep_lines = int(bool(lines) and lines[0].lower().startswith("sep=") and len(lines[0].rstrip("\r\n")) == 5)
    chosen = lines[0][4] if sep_lines else chosen  # Excel obeys that line, too
    possible = chosen or [one for one in SEPARATORS if one == NO_SEP or any(one in line for line in lines)]
    return sep_lines, {one: _sample(lines[sep_lines:], one, at_eof=at_eof) for one in possible}


def _padded(sample: _Sample, *, is_one_text: bool = False) -> _Sample:
    """The sample with as many cells in the rows as the header has names."""
    records, separator = sample.records, sample.dialect.separator
    if separator in (BLANKS, "\t"):  # numpy.savetxt and gnuplot write "# " before the names
        width = max((len(one) for one in records if one[:1] != ["#"]), default=0)
        records = [[f"# {one[1]}", *one[2:]] if one[:1] == ["#"] and len(one) > width > 0 else one for one in records]
    has_header = not is_one_text or any(name.isalnum() and is_text_name(name) for top in records[:1] for name in top)
    return replace(sample, records=with_full_rows(records) if has_header and separator != BLANKS else records)


def _sample(lines: Sequence[str], separator: str, *, at_eof: bool) -> _Sample:
    """The first records, with the quoting under which they parse."""
    usual = Dialect(separator)
    if any(f'{separator} "' in line for line in lines) and not usual.escapes().is_standard(lines):
        usual = replace(usual, spaced=True)
    candidates = [(lines, usual)]
    if _has_backslashes(lines):
        undecided = usual.escapes().undecided_from(lines, at_eof=at_eof)
        if undecided is None:
            body = lines if '\\"' in lines[0] else lines[1:]  # some writers quote only the header
            has_quoted_cells = any('"' in line.replace('\\"', "") for line in body)
            candidates.insert(0, (lines, replace(usual, backslash=True, has_quoted_cells=has_quoted_cells)))
        elif undecided < len(lines):  # as one open cell, the rest would show nothing of the table
            candidates.insert(0, ([*lines[:undecided], *map(doubled, lines[undecided:])], usual))
    for text, candidate in candidates:
        sample = _parse(text, candidate, at_eof=at_eof)
        if not sample.errors:
            return sample
    bare = _parse(lines, replace(usual, quotes=False), at_eof=at_eof)
    return bare if _has_literal_quotes(bare.records) else sample


def _line_by_line(lines: Sequence[str], sample: _Sample, want: ColumnSpec) -> _Sample:
    """The sample of a file with one string per record. Below a column name, quotes are CSV quotes,
    and a string may span lines. Without one each line is a string, unless all are quoted.
    Raises InvalidArgument."""
    records = [(lines[start], end - start) for start, end in pairwise(sample.starts) if lines[start].strip()]
    if not records:
        return sample
    top = next((record for record in sample.records if not is_blank(record)), [""])[0]
    named = is_text_header(top, want)
    texts = records[1:] if named else records
    spans = any(size > 1 for _, size in texts)
    plain = [line for line, _ in texts if not line.startswith('"')]
    stray_quotes = any('"' in line for line in plain)  # no CSV writer mixes these with quoted strings
    if not sample.errors and ((named and not (stray_quotes and spans)) or (not plain and len(texts) > 1)):
        return sample
    if spans and not sample.errors and (named or not stray_quotes):
        raise InvalidArgument(
            "quotation marks open in one line and close in another, so a string may be one line or several: save the "
            "strings with a CSV writer, in a column named text, or as .jsonl"
        )
    per_line = _parse_per_line(lines, replace(sample.dialect, quotes=True, per_line=True))
    quoted = [line for line in lines if line.startswith('"')]
    needed = all(re.search(r'[,;\t"]', line.strip()[1:-1]) for line in quoted)
    if quoted and not stray_quotes and needed and not per_line.errors:
        return per_line
    if per_line.errors and 2 * len(quoted) > len(lines) and 2 * per_line.errors < len(quoted):
        return per_line  # a table with some malformed lines
    return _parse(lines, replace(sample.dialect, quotes=False, backslash=False, unquoted=not quoted), at_eof=True)


def _parse_per_line(lines: Sequence[str], dialect: Dialect) -> _Sample:
    """The sample with a record in each line."""
    records: list[list[str]] = []
    errors = 0
    for line in lines:
        try:
            records.append(next(dialect.reader((line,)), []))
        except csv.Error:
            errors += 1
            records.append([_MALFORMED])
    return _Sample(dialect, records, list(range(len(lines) + 1)), errors)


def _has_literal_quotes(records: Sequence[Sequence[str]]) -> bool:
    """Whether quotes are nothing but characters of the strings."""
    cells = (cell for record in records for cell in record if len(cell) > 1)
    return len({len(record) for record in records if record}) == 1 and not any(
        cell[0] == cell[-1] == '"' for cell in cells
    )


def _has_backslashes(lines: Sequence[str]) -> bool:
    """Whether backslashes occur before quotes and other backslashes, and nowhere else. Two before a
    quote are not evidence: a string may end with one."""
    before_quotes = any('\\"' in line.replace("\\\\", "") for line in lines)
    return before_quotes and not any("\\" in re.sub(r'\\["\\]', "", line) for line in lines)


def _parse(lines: Sequence[str], dialect: Dialect, *, at_eof: bool) -> _Sample:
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
            if reader.line_num >= len(lines) and not at_eof:  # type: ignore[attr-defined]
                break  # the record continues after the sample
            errors += 1
            records.append([_MALFORMED])
        starts.append(reader.line_num)  # type: ignore[attr-defined]
    return _Sample(dialect, records, starts, errors)


def _choose_for_table(samples: dict[str, _Sample], want: ColumnSpec) -> tuple[str, Layout]:
    """The separator with which the sample is a table of numbers, or of several columns."""
    if want.text_mask == (True,) and NO_SEP in samples and samples[NO_SEP].records[:1] == [list(want.names)]:
        # Below the name of the only column, two words are one text, and not an index and a text.
        samples = {separator: sample for separator, sample in samples.items() if separator != BLANKS}
    found: dict[str, Layout] = {}
    errors: dict[str, InvalidArgument] = {}
    for separator, sample in samples.items():
        if separator == NO_SEP and want.width != 1 and len(samples) > 1:
            continue
        try:
            found[separator] = detect_layout(sample.records, want)
        except InvalidArgument as error:
            errors[separator] = error
    usable = {separator: layout for separator, layout in found.items() if layout.valid_fraction >= 0.5}
    usable = {separator: layout for separator, layout in usable.items() if layout.has_names} or usable
    if want.header and len(usable) > 1:
        usable.pop(BLANKS, None)  # texts may have as many words as the table has columns
    if BLANKS in usable and any(
        record[0].endswith(separator) for record in samples[BLANKS].records if record for separator in usable
    ):
        del usable[BLANKS]  # a blank follows each comma
    if NO_SEP in usable and (other := _header_separator(samples, usable[NO_SEP])) is not None:
        del usable[NO_SEP], found[NO_SEP]
        if other in errors:
            raise InvalidArgument(
                f"{errors[other]}. If it is one column with decimal commas: write a name without a comma above it"
            )
    if len(usable) > 1:
        cells = {separator: _cells(samples[separator], layout) for separator, layout in usable.items()}
        first = next(iter(cells))
        if any(cells[separator] != cells[first] for separator in cells):
            candidates = " or ".join(SEPARATORS[separator] for separator in usable)
            raise InvalidArgument(
                f"the input can be read with {candidates} between its cells: start it with the line sep=;"
            )
    if usable:
        separator, layout = next(iter(usable.items()))
        return separator, _resolve_points(samples[separator], layout, want)
    likeliest = max((*found, *errors), key=lambda separator: _regularity(samples[separator].records))
    if likeliest in errors:
        raise errors[likeliest]
    return likeliest, found[likeliest]


def _header_separator(samples: dict[str, _Sample], column: Layout) -> str | None:
    """The separator that header and rows share in what would otherwise be one column."""
    cells = [record[0] for record in samples[NO_SEP].records[: column.first + SAMPLE_ROWS] if not is_blank(record)]
    names = [cell for cell in cells if not is_number(cell)]
    for separator, sample in samples.items():
        part, _ = _regularity(sample.records)
        if separator == NO_SEP or part < 0.5:
            continue
        if any(separator in name for name in names) or samples[NO_SEP].errors > sample.errors:
            return separator
    return None


def _resolve_points(sample: _Sample, layout: Layout, want: ColumnSpec) -> Layout:
    """Decide what points in numbers mean. German spreadsheets write 1.500 for 1500, with semicolons
    between cells. Raises InvalidArgument if all numbers with points are ambiguous."""
    separator = sample.dialect.separator
    if layout.notation.decimal != "," and (layout.notation != Notation() or separator in (",", "|", BLANKS)):
        return layout
    if not (indices := want.numbers(layout.indices)):
        return layout
    rows = (row for row in sample.records[layout.first :] if len(row) == layout.width)
    with_points = [row[index].strip() for row in rows for index in indices if "." in row[index]]
    if layout.notation.decimal == ",":
        if with_points and not layout.notation.thousands and all(map(may_be_grouped, with_points)):
            return replace(layout, notation=Notation(",", "."))
        bare = separator == NO_SEP and not layout.first
        return _with_note(layout, "the input was read as one column with decimal commas") if bare else layout
    if not all(map(may_be_grouped, with_points)):
        return layout
    if not with_points:
        return replace(layout, notation=Notation(is_ambiguous=True)) if separator == ";" else layout
    if separator == ";":
        raise InvalidArgument(f"{with_points[0]} {POINT_HINT}")
    return _with_note(layout, f"{with_points[0]} was read with a decimal point")


def _with_note(layout: Layout, note: str) -> Layout:
    return replace(layout, note=join_notes(layout.note, note))


def _regularity(records: Sequence[Sequence[str]]) -> tuple[float, int]:
    """A sort key: the share of records with the most common cell count, and that count."""
    counts = [len(record) for record in records if not is_blank(record)]
    usual = max(sorted(set(counts), reverse=True), key=counts.count, default=0)
    return (counts.count(usual) / len(counts) if usual > 1 else 0.0), usual


def _cells(sample: _Sample, layout: Layout) -> list[list[str]]:
    rows = [row for row in sample.records[layout.first :] if len(row) == layout.width]
    return [[row[index].strip() for index in layout.indices] for row in rows]


def _table_of_texts(samples: dict[str, _Sample], want: ColumnSpec) -> tuple[str, Layout] | None:
    """For a model of one string. None: the file has one column."""
    for separator, sample in samples.items():
        if separator in (NO_SEP, BLANKS):
            continue
        records = [record for record in sample.records if not is_blank(record)]
        above = text_header_index(records) if records else 0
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
    return None
