# Detects a table's layout (titles, header, units, columns) from its first records.
#
# Rule 1: the model's signature decides, never its outputs; so all workers of a job read alike.
# Rule 2: ambiguous input is refused. The error names both readings, and how to disambiguate.
from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, TypeAlias

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.inputs.common.cells import Notation, infer_notation, is_empty, is_missing, is_number, number
from idunno.inputs.common.column_matching import (
    ColumnMatch,
    ColumnSpec,
    bare_name,
    check_tokenized,
    has_all_names,
    has_expected_name,
    is_index,
    is_text_header,
    is_text_name,
    match_columns,
    surely_lacks,
)
from idunno.inputs.common.rows import NoRows
from idunno.models.columns import listed

Record: TypeAlias = Sequence[object]
"""Cells: text as the file has it, or the values of a sheet."""

INT_HEADER_MIN: Final = 5
"""A first record of at least this many integers 0, 1, 2 ... is a header, even above integers."""
DECIMAL_CELLS_MIN: Final = 8
"""Integers are column names if at least this many cells below them all have decimals."""

PLACEHOLDERS: Final = frozenset(("n.a.", "k.a.", "n.d.", "unknown", "refused", "missing", "not available", "tbd"))
"""Missing-value markers that could be mistaken for a unit."""
TITLES_MAX: Final = 20
"""How many records are searched for the model's column names."""
SAMPLE_ROWS: Final = 50
"""How many records decide whether the model can use a table."""
_TWO_POINTS: Final = re.compile(r"\.[^.\0]*\.")
"""In one of several cells, which are joined by NUL."""


@dataclass(frozen=True, slots=True)
class Layout:
    first: int  # the first data record
    indices: tuple[int, ...]  # the columns that the model gets, in its order
    width: int  # the cell count of a record
    notation: Notation = Notation()  # noqa: RUF009 - frozen
    note: str = ""
    valid_fraction: float = 1.0  # the share of the sample's records that is usable
    has_names: bool = False  # the header has the names that the model expects
    header: tuple[str, ...] = ()  # without the empty columns at the end


def detect_layout(records: Sequence[Record], want: ColumnSpec) -> Layout:
    """Detect the table's layout. Raises InvalidArgument if the model cannot use it."""
    if all(is_blank(record) for record in records):
        raise NoRows
    if want.is_one_text and not want.header:
        return _text_layout(records, want)
    if not any(is_number(cell) for record in records[:SAMPLE_ROWS] for cell in record):
        check_tokenized(names_of(next(record for record in records if not is_blank(record))), want.inputs)
    width = _width(records)
    first, header, warning = _find_header(records, width, want)
    body = [record for record in records[first:] if not is_blank(record)]
    if not body:
        raise NoRows(header or ())
    if header is None:
        found = _without_header(body, width, want)
    else:
        given = header if want.is_literal else [name.strip() for name in header]
        header = _pad_header(given, body, width)
        if len(header) > len(given) and not header[0] and not _is_index_column([row[0] for row in body if row]):
            warning = join_notes(warning, "the first column has no name in the header and was skipped")
        header = _trim_header(header, body, want)
        found = match_columns(header, want)
    last = next(i for i in reversed(range(len(records))) if not is_blank(records[i]))
    if width > 1 and any(len(record) > 1 and is_blank(record) for record in records[first:last]):
        warning = join_notes(warning, "rows without a value were given to the model like the others")
    numbers = [index for i, index in enumerate(found.indices) if not want.is_text(i)]
    notation = _detect_notation(body, want.numbers(found.indices))
    fraction = _valid_fraction(body, width, numbers)
    if not fraction and numbers:
        check_tokenized(header or ("",), want.inputs)
    note = join_notes(warning, found.note)
    has_names = bool(want.names) and header is not None
    return Layout(first, found.indices, width, notation, note, fraction, has_names, tuple(header or ()))


def is_blank(record: Record) -> bool:
    if record and type(first := record[0]) is str and first.strip():  # as usual; every record is asked often
        return False
    return all(map(is_empty, record))


def is_comment(record: Record) -> bool:
    return bool(record) and str(record[0]).lstrip().startswith("#") and not is_missing(record[0])


def with_full_rows(records: list[list[str]]) -> list[list[str]]:
    """The records with empty cells added, if most rows have fewer cells than their header."""
    filled = [record for record in records if not is_blank(record)]
    usual = _width(filled) if filled else 0
    top = next((record for record in filled if len(record) >= usual and _fits_header(record, usual)), [])
    if len(top) <= usual:
        return records
    at, width = records.index(top), len(top)
    below = [record for record in records[at + 1 :] if not is_blank(record)]
    full = [[*record, *[""] * (width - len(record))] if record else record for record in records[at + 1 :]]
    if any(map(is_number, top)) and not _names_with_numbers(top, full):  # a row, which may end in a separator
        return [*records[:at], top[:usual], *records[at + 1 :]] if is_blank(top[usual:]) else records
    is_sentence = _has_words(top) and _is_prose(top) and not _is_prose(below[0])
    is_remark = is_sentence or (is_comment(top) and _has_names(below[0], below[1:]))
    is_title = is_remark and all(len(record) != width for record in below)
    return records if is_title else [*records[: at + 1], *full]


def _width(records: Sequence[Record]) -> int:
    """The most common number of cells in a record."""
    counts = Counter(len(record) for record in records if not is_blank(record))
    return max(counts, key=lambda width: (counts[width], width))


def _pad_header(header: list[str], body: Sequence[Record], width: int) -> list[str]:
    """Pad a header that is one cell short: R omits the index's name, or rows end in a separator."""
    if len(header) != width - 1:
        return header
    if all(_is_empty_at(row, width - 1) for row in body):
        return [*header, ""]
    names = [row[0] for row in body if row]
    if len(set(map(str, names))) < len(names) or any(is_number(name) and _as_int(name) is None for name in names):
        raise InvalidArgument(f"the header has {width - 1} names ({listed(header)}), the rows have {width} cells")
    return ["", *header]


def _is_index_column(cells: Sequence[object]) -> bool:
    """Whether the cells are consecutive row numbers or row names."""
    numbers = [_as_int(cell) for cell in cells]
    return None in numbers or numbers == list(range(numbers[0] or 0, (numbers[0] or 0) + len(numbers)))


def _trim_header(header: list[str], body: Sequence[Record], want: ColumnSpec) -> list[str]:
    """The header without empty columns at the end of all lines."""
    end = len(header)
    while end > (want.width or 1) and not header[end - 1].strip() and all(_is_empty_at(row, end - 1) for row in body):
        end -= 1
    return header[:end]


def _is_empty_at(record: Record, index: int) -> bool:
    return index >= len(record) or is_empty(record[index])


# -- the header ------------------------------------------------------------------------------------


def _find_header(records: Sequence[Record], width: int, want: ColumnSpec) -> tuple[int, list[str] | None, str]:
    """The index of the first data record, the header, and a warning."""
    if want.header:
        return *given_header(records, width, want.header), ""
    start = next((i for i, record in enumerate(records) if _is_data(record, width, want)), None)
    if want.names:
        needed = bare_name(want.names[0])
        # A title may pass for a row with one string and missing values.
        for i, record in enumerate(records[: len(records) if start is None else max(start + 1, TITLES_MAX)]):
            names = names_of(record)
            if len(names) not in (width, width - 1) or is_blank(record) or surely_lacks(names, needed):
                continue
            try:
                match_columns(names, want)
            except InvalidArgument:
                continue
            return (i + 1, names, "") if want.is_literal else _skip_units(records, i, width, names)
        for i, record in enumerate(records[: 1 if start is None else start + 1]):
            if len(record) in (width, width - 1) and has_expected_name(names_of(record), want):
                return _skip_units(records, i, width, names_of(record))  # some expected names are missing
    if start is None:
        start = next(i for i, record in enumerate(records) if len(record) == width and not is_blank(record))
        if len(want.text_mask) == 1 and not want.text_mask[0]:
            if len(records) == start + 1:
                raise NoRows(names_of(records[start]))
            return start + 1, names_of(records[start]), ""
    above = _header_index(records[:start], width)
    commented = _comment_header(records[:start], width)
    if commented is not None and (above is None or is_comment(records[above])):
        return start, commented, ""
    if above is not None:
        return _skip_units(records, above, width, names_of(records[above]))
    for record in records[:start]:
        names = [name for name in names_of(record) if name]
        if len(names) > 1 and not is_comment(record) and not any(map(is_number, names)):
            raise InvalidArgument(
                f"the first line has {len(names)} names ({listed(names)}), the others have {width} cells: write one name "
                "for each column"
            )
    first, header, warning = _int_header(records, start, width, want)
    if header is None and all(map(is_blank, records[:start])):  # leading empty rows are data too
        first = next(i for i, record in enumerate(records) if len(record) == width)
    return first, header, warning


def given_header(records: Sequence[Record], width: int, names: Sequence[str]) -> tuple[int, list[str]]:
    """The first data record and the header of a table whose columns the user has named. A first
    record with those names is its own header. Raises InvalidArgument."""
    top = next(i for i, record in enumerate(records) if not is_blank(record))
    first, header = (top + 1, own) if has_all_names(own := names_of(records[top]), names) else (0, list(names))
    if width < len(header) or not all(is_blank(record[len(header) :]) for record in records if len(record) == width):
        raise InvalidArgument(f"the input has {width} columns, but --names has {len(names)}: name each column")
    return first, header


def find_any_header(records: Sequence[Record], width: int) -> tuple[int, list[str] | None]:
    """The header's index and names, for a model that does not say which columns hold numbers. It
    is the first record below any titles, unless that has numbers like the rows."""
    tops = [i for i in range(below_comments(records, width), len(records)) if not is_blank(records[i])][:TITLES_MAX]
    untitled = [i for i in tops if not _is_title(records[i], records[i + 1 : i + SAMPLE_ROWS], width)][:1]
    for at in (*untitled, *[i for i in tops if len(records[i]) == width][:1]):
        if not any(map(is_number, records[at])) or _names_with_numbers(records[at], records[at + 1 :]):
            return at, names_of(records[at])
    return -1, None


def below_comments(records: Sequence[Record], width: int) -> int:
    """The first record that is no comment. A last one with a cell for each column is the header."""
    for at, (record, below) in enumerate(pairwise([*records, ()])):
        is_last = not (below and str(below[0]).startswith("# "))
        if not is_blank(record) and (not is_comment(record) or (len(record) == width and is_last)):
            return at
    return 0


def _is_title(record: Record, below: Sequence[Record], width: int) -> bool:
    """A spreadsheet gives a title as many cells as the table has, and R gives a header one less.
    Such a record is a title only above a fuller one that is plainly the header."""
    if len(record) not in (width, width - 1) or len(record) == 1 < width:
        return True
    own = 0 if is_comment(record) and _is_prose(record) else _filled(record)
    at = next((at for at, one in enumerate(below[:TITLES_MAX]) if _filled(one) > own), None)
    if at is None or is_empty(record[0]) or any(map(is_number, below[at])):
        return False
    if at and is_blank(below[at - 1]) and (len(below[at - 1]) == width or len(record) < width):
        return True
    signs = _has_words(record), own == 1 and width > 2, _has_names(below[at], below[at + 1 :])
    return own < 2 and sum(signs) > 1


def _has_words(record: Record) -> bool:
    return any(len(str(cell).split()) > 1 for cell in record)


def _is_prose(record: Record) -> bool:
    """Whether it has separators, and a space after each, as a sentence has."""
    return len(record) > 1 and all(str(cell).startswith(" ") for cell in record[1:])


def _filled(record: Record) -> int:
    return sum(not is_empty(cell) for cell in record)


def _has_names(record: Record, below: Sequence[Record]) -> bool:
    return not any(map(is_number, record)) and _names_with_numbers(record, below)


def _names_with_numbers(record: Record, below: Sequence[Record]) -> bool:
    """Whether a first record with numbers is a header: it has a word above a column of numbers,
    years above other values, or evenly spaced integers such as pandas' 0, 1, 2 above decimals."""
    rows = [row for row in below[:SAMPLE_ROWS] if len(row) == len(record)]
    columns = [[cell for cell in column if not is_missing(cell)] for column in zip(*rows, strict=True)]
    pairs = [(top, column) for top, column in zip(record, columns, strict=False) if column and not is_missing(top)]
    if any(not is_number(top) and all(map(is_number, column)) for top, column in pairs):
        return True
    if any(_are_years([_as_int(top)]) and not any(map(is_number, column)) for top, column in pairs):
        return True
    numbers = [_as_int(top) for top, _ in pairs if is_number(top)]
    tops = [top for top in numbers if top is not None]
    cells = [cell for top, column in pairs if is_number(top) for cell in column]
    if not tops or None in numbers:
        return False
    has_decimals = 2 * sum(map(_has_decimals, cells)) > len(cells)
    if _are_years(tops) and (len(tops) > 1 or has_decimals):
        return 2 * sum(_are_years([_as_int(cell)]) for cell in cells) < len(cells)
    if tops == list(range(len(tops))) and is_empty(record[0]) and [_as_int(row[0]) for row in rows[:1]] == [0]:
        return True  # with pandas' index
    steps = {b - a for a, b in pairwise(tops)}
    return has_decimals and len(tops) > 2 and len(steps) == 1 and min(steps) > 0


def names_of(record: Record) -> list[str]:
    return ["" if cell is None else str(cell) for cell in record]


def _is_data(record: Record, width: int, want: ColumnSpec) -> bool:
    """Whether a record can be data: it has numbers where the model expects them, or only NAs."""
    if len(record) != width or is_blank(record) or is_comment(record):
        return False
    if width == want.width and len(want.text_mask) > 1:
        numbers = [cell for index, cell in enumerate(record) if not want.is_text(index)]
        return all(is_number(cell) or is_missing(cell) for cell in numbers)
    present = [cell for cell in record if not is_missing(cell)]
    numbers = [cell for cell in present if is_number(cell)]
    return len(numbers) == len(present) or (len(numbers) * 2 >= len(present) > width / 2)


def _fits_header(record: Record, width: int) -> bool:
    """Whether a record can be a header: a title has one cell, the first."""
    cells = _filled(record)
    return cells >= min(2, width) or (cells == 1 and width == len(record) == 2 and is_empty(record[0]))


def _header_index(records: Sequence[Record], width: int) -> int | None:
    """The header among the records above the data. Titles, dates and notes may precede it,
    separated by an empty row."""
    above = [i for i, record in enumerate(records) if len(record) in (width, width - 1) and _fits_header(record, width)]
    blank = max((i for i, record in enumerate(records) if is_blank(record)), default=-1)
    below = [i for i in above if i > blank] or above
    most = [i for i in below if 2 * _filled(records[i]) > width] or below
    return most[0] if most else None


def _skip_units(records: Sequence[Record], i: int, width: int, names: list[str]) -> tuple[int, list[str], str]:
    """The header at `i`, and the first record below it and its units."""
    first = i + 1
    while first < len(records) and is_blank(records[first]) and len(records[first]) < 2 and width > 1:
        first += 1
    if more := _extra_header_rows(records[first : first + 5], width):
        return first + more, names, "the rows below the header with more names were skipped"
    below = records[first : first + 2]
    if width > 1 and [len(record) for record in below] == [width] * 2 and _are_units(*below):
        return first + 1, names, "the row below the header has no numbers and was skipped as units"
    return first, names, ""


def _extra_header_rows(records: Sequence[Record], width: int) -> int:
    """How many records below a header belong to it: pandas writes several rows of names, and then
    one with only the index's name."""
    for i in range(1, len(records) - 1):
        record, above = records[i], [cell for record in records[:i] for cell in record]
        alone = len(record) == width > 2 and is_blank(record[1:]) and not is_empty(record[0])
        if any(is_number(cell) or is_missing(cell) for cell in above):
            break
        if alone and not is_number(record[0]) and any(map(is_number, records[i + 1])):
            return i + 1
    return 0


def _are_units(record: Record, below: Record) -> bool:
    """Whether a record holds units, such as (cm), kg or %, rather than numbers or placeholders. The
    line below a Markdown header counts too.

    Counts and years have no unit, so some cells may be empty. The others must then differ, and all
    be above numbers: otherwise the record is a row with missing values.
    """
    cells = ["" if is_empty(cell) else str(cell).strip() for cell in record]
    texts = [text for text in cells if text.strip("-\u2013\u2014")]
    if all(len(text) > 2 and not text.strip("-:") for text in filter(None, cells)):
        return any(cells)
    if any(is_number(text) or is_missing(text) or not any(c.isalpha() or c in "%°" for c in text) for text in texts):
        return False
    numbers = [index for index, cell in enumerate(below) if is_number(cell)]
    above = [cells[index] for index in numbers if cells[index] in texts]
    if not PLACEHOLDERS.isdisjoint(map(str.casefold, texts)):
        return False
    if len(above) == len(numbers):
        return len(numbers) > 1
    return len(set(above)) > 1 and len(above) == len(texts)


def _comment_header(records: Sequence[Record], width: int) -> list[str] | None:
    """The names in the last comment above the data, as numpy.savetxt writes them."""
    if not records or not is_comment(records[-1]):
        return None
    names = names_of(records[-1])
    return names if len(names) == width and not any(map(is_number, names)) else None


def _int_header(
    records: Sequence[Record], data: int, width: int, want: ColumnSpec
) -> tuple[int, list[str] | None, str]:
    """Evenly spaced integers may be column names: pandas' 0, 1, 2 or a spectrum's 400, 402."""
    below = [record for record in records[data + 1 :] if len(record) == width and not is_blank(record)][:SAMPLE_ROWS]
    names = names_of(records[data])
    is_numbered = [_as_int(row[0]) for row in below] == list(range(len(below)))  # as pandas' index
    has_index = is_index(names[0]) and (width > (want.width or 1) or (is_numbered and names[1:2] == ["0"]))
    ints = [_as_int(cell) for cell in records[data][int(has_index) :]]
    steps = {b - a for a, b in pairwise(ints) if a is not None and b is not None} or {1}
    if not below or None in ints or len(steps) > 1 or min(steps) < 1:
        return data, None, ""
    is_pandas = ints[0] == 0 and steps == {1}
    prefix = f"the first record ({listed(names)}) was read as"
    columns = [[_has_decimals(row[i]) for row in below if not is_missing(row[i])] for i in range(int(has_index), width)]
    has_floats = any(column and all(column) for column in columns)
    has_mixed = any(any(column) and not all(column) for column in columns)
    is_certain = has_floats and not has_mixed and sum(map(sum, columns)) >= DECIMAL_CELLS_MIN
    if has_index or is_certain or (has_floats and len(ints) >= (3 if is_pandas else INT_HEADER_MIN)):
        return data + 1, names, "" if is_pandas else f"{prefix} the names of the columns"
    years = _are_years(ints) and not any(_are_years([_as_int(cell)]) for row in below for cell in row)
    if years and len(ints) > 2:
        return data + 1, names, f"{prefix} the names of the columns"
    if [_as_int(cell) for cell in below[0]] == list(range(width, 2 * width)):  # numpy.arange
        return data, None, ""
    if not is_pandas and not (years and len(ints) == 2 and steps == {1}):
        return data, None, f"{prefix} a row, not as names" if len(ints) > 2 and not has_floats else ""
    if is_pandas and len(ints) >= INT_HEADER_MIN and not has_floats:
        return data + 1, names, ""
    whose = "that pandas gives to" if is_pandas else "of the"
    raise InvalidArgument(
        f"the first record, {listed(names)}, may be a row or the names {whose} columns: give the columns names in the "
        "first line, or write the rows as .jsonl or .npy"
    )


def _are_years(numbers: Sequence[int | None]) -> bool:
    return all(number is not None and 1900 <= number <= 2100 for number in numbers)


def _as_int(cell: object) -> int | None:
    found = number(cell) if isinstance(cell, str) else cell
    return found if isinstance(found, int) and not isinstance(found, bool) else None


def _has_decimals(cell: object) -> bool:
    return is_number(cell) and any(mark in str(cell).lower() for mark in ".,e")


# -- the columns -----------------------------------------------------------------------------------


def _without_header(body: Sequence[Record], width: int, want: ColumnSpec) -> ColumnMatch:
    while width > (want.width or 1) and all(_is_empty_at(row, width - 1) for row in body):
        width -= 1  # separators at the end of all lines
    if want.is_nested:
        return match_columns([""] * width, want)
    if want.width not in (None, width):
        raise InvalidArgument(
            f"the input has {width} columns without names, the model expects {want.width}: {want.model}. Omit the "
            f"others{f', or write names into the first line: {listed(want.names)}' if want.names else ''}. "
            "A job also takes the names of all columns with --names"
        )
    indices = tuple(range(width))
    top = names_of(body[0])
    if want.text_mask == (True,) and width == 1 and len(body) > 1 and len(top[0].split()) == 1:
        raise _ambiguous_name_error(top[0], want.names[0] if want.names else "text")
    if want.names and width > 1:
        if want.text_mask == (True,):  # nothing distinguishes names from data
            raise InvalidArgument(
                f"the first record, {listed(top)}, may be a row or the names of the columns; the model expects "
                f"{listed(want.names, 9)}: write these names into the first line"
            )
        return ColumnMatch(indices, f"the input names no columns: they were taken as {listed(want.names)}")
    if (want.text_mask == (True,) or (want.is_untyped and True in want.text_mask)) and len(body) > 1:
        return ColumnMatch(indices, f"the first record ({listed(top)}) was read as a row, not as names of columns")
    return ColumnMatch(indices)


def _ambiguous_name_error(word: str, name: str) -> InvalidArgument:
    return InvalidArgument(
        f"the first line, {word.strip()[:40]!r}, may be a string or the name of the column: name the column {name}, or use "
        ".jsonl"
    )


def _detect_notation(body: Sequence[Record], numbers: Sequence[int]) -> Notation:
    texts = "\0".join([cell for row in body for cell in row if type(cell) is str])  # no number has a NUL
    if "," not in texts and not _TWO_POINTS.search(texts):  # the usual case, and a table may be wide
        return Notation()
    cells = [cell for row in body for index in numbers if index < len(row) and isinstance(cell := row[index], str)]
    cells = [cell for cell in cells if is_number(cell)]
    commas = [cell for cell in cells if "," in cell]
    found = infer_notation(commas, (cell for cell in cells if "," not in cell))
    if found is None:
        example = commas[0]
        raise InvalidArgument(
            f"{example.strip()} may be a decimal comma or a comma between thousands: write numbers without commas"
        )
    return found


def _valid_fraction(body: Sequence[Record], width: int, numbers: Sequence[int]) -> float:
    body = body[:SAMPLE_ROWS]
    rows = (row for row in body if len(row) == width)
    return sum(all(is_number(row[i]) or is_missing(row[i]) for i in numbers) for row in rows) / len(body)


# -- one column of text ----------------------------------------------------------------------------


def text_header_index(records: Sequence[Record]) -> int:
    """The record below titles and comments that names a string column, else the first non-blank."""
    width = _width(records)
    first = next(i for i, record in enumerate(records) if not is_blank(record))
    for i, record in enumerate(records[:TITLES_MAX]):
        if _fits_header(record, width) and not is_comment(record):
            has_names = len(record) in (width, width - 1) and any(is_text_name(str(cell)) for cell in record)
            return i if has_names and not any(map(is_number, record)) else first
    return first


def _text_layout(records: Sequence[Record], want: ColumnSpec) -> Layout:
    width = _width(records)
    first = text_header_index(records)
    top = records[first]
    body = [record for record in records[first + 1 :] if not is_blank(record)]
    if width > 1:
        names = [name.strip() for name in names_of(top)]
        if any(map(is_number, names)):
            raise InvalidArgument(
                f"the input has {width} columns without names, the model expects one string: write the names into the first "
                "line, and name that column text"
            )
        if len(names) == width - 1:
            names = ["", *names]
        if len(names) != width:
            raise InvalidArgument(
                f"the first line has {len(names)} names ({listed(names)}), the others have {width} cells"
            )
        found = match_columns(names, want)
        name, index = names[found.indices[0]], found.indices[0]
        rows = [row for row in body if len(row) == width]
        if (
            name.casefold() != "text"
            and name not in want.inputs
            and all(is_number(row[index]) for row in rows)
            and not all(is_number(cell) for row in rows for cell in row)
        ):
            raise InvalidArgument(
                f"the model expects one string, and the column {name!r} holds numbers: name the column with the strings text"
            )
        fraction = _valid_fraction(body, width, ()) if body else 0.0
        return Layout(first + 1, found.indices, width, note=found.note, valid_fraction=fraction, header=tuple(names))
    word = str(top[0]).strip()
    if is_text_header(word, want):
        if not body:
            raise NoRows([word])
        return Layout(first + 1, (0,), 1, header=(word,))
    if body and (len(word.split()) == 1 or is_text_name(word)):
        if word == "0" and not all(is_number(row[0]) for row in body):  # pandas' name of the only column
            return Layout(first + 1, (0,), 1)
        raise _ambiguous_name_error(word, "text")
    note = ""
    if _is_much_shorter(word, [str(row[0]) for row in body if row]):
        note = f"the first line, {word!r}, was read as a string: if it is the name of the column, name the column text"
    return Layout(0, (0,), 1, note=note)


def _is_much_shorter(top: str, others: Sequence[str]) -> bool:
    """Whether the first line is so much shorter than all others that it may be a header."""
    words = len(top.split())
    fewest = min((len(text.split()) for text in others), default=0)
    return len(others) > 1 and top.rstrip(":")[-1:].isalnum() and words < 4 and fewest > 2 * words
