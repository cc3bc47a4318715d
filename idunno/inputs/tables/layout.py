# Detects a table's layout (titles, header, units, columns) from its first records.
#
# Rule 1: the model's signature decides, never its outputs; so all workers of a job read alike.
# Rule 2: ambiguous input is refused. The error names both readings, and how to disambiguate.
from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, TypeAlias

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import Marks, is_empty, is_missing, is_number, marks, number
from idunno.inputs.common.wanted_columns import (
    Found,
    Wanted,
    check_tokens,
    find,
    is_index,
    is_text_name,
    names_some,
    names_text,
)
from idunno.models.columns import listed

Record: TypeAlias = Sequence[object]
"""Cells: text as the file has it, or the values of a sheet."""

HEADER_FROM: Final = 5
"""From this many integers 0, 1, 2 ... above integers on, they are a header, not a row."""
DECIMALS_FROM: Final = 8
"""This many cells that all have decimals show that an integer above them is a name."""

UNKNOWN: Final = frozenset(("n.a.", "k.a.", "n.d.", "unknown", "refused", "missing", "not available", "tbd"))
"""Placeholders for a number that look like a unit."""
TITLES_MAX: Final = 20
"""How many records are searched for the model's column names."""
SAMPLE: Final = 50
"""How many records decide whether the model can use a table."""


@dataclass(frozen=True, slots=True)
class Layout:
    first: int  # the first data record
    places: tuple[int, ...]  # of the cells that the model gets, in its order
    width: int  # cells of a record
    marks: Marks = Marks()  # noqa: RUF009 - frozen
    note: str = ""
    right: float = 1.0  # the share of the sample's records that is usable
    named: bool = False  # the header has the names that the model expects


def detect_layout(records: Sequence[Record], want: Wanted) -> Layout:
    """Detect the table's layout. Raises InvalidArgument if the model cannot use it."""
    if all(is_blank(record) for record in records):
        raise InvalidArgument("the input has no rows")
    if want.one_text:
        return _texts(records, want)
    records = _cut(records)
    if not any(is_number(cell) for record in records[:SAMPLE] for cell in record):
        check_tokens(_names(next(record for record in records if not is_blank(record))), want.inputs)
    width = _width(records)
    first, header, warning = _top(records, width, want)
    body = [record for record in records[first:] if not is_blank(record)]
    if not body:
        raise InvalidArgument("the input has a header and no rows")
    if header is None:
        found = _without_header(body, width, want)
    else:
        given, header = header, _completed(header, body, width)
        if len(header) > len(given) and not header[0] and not _counts([row[0] for row in body if row]):
            warning = "; ".join(filter(None, (warning, "the first column has no name in the header and was skipped")))
        found = find(_trimmed(header, body, want), want)
    last = max(at for at, record in enumerate(records) if not is_blank(record))
    if width > 1 and any(len(record) > 1 and is_blank(record) for record in records[first:last]):
        warning = "; ".join(filter(None, (warning, "rows without a value were given to the model like the others")))
    numbers = [place for at, place in enumerate(found.places) if not want.is_text(at)]
    how = _marks(body, numbers)
    right = _right(body, width, numbers)
    if not right and numbers:
        check_tokens(header or ("",), want.inputs)
    note = "; ".join(filter(None, (warning, found.note)))
    return Layout(first, found.places, width, how, note, right, named=bool(want.names) and header is not None)


def is_blank(record: Record) -> bool:
    return all(is_empty(cell) for cell in record)


def _cut(records: Sequence[Record]) -> Sequence[Record]:
    """The records without trailing separators that only the header has."""
    top = next(at for at, record in enumerate(records) if not is_blank(record))
    longest = max((len(record) for record in records[top + 1 :] if not is_blank(record)), default=len(records[top]))
    if longest < len(records[top]) and is_blank(records[top][longest:]):
        return [*records[:top], records[top][:longest], *records[top + 1 :]]
    return records


def _width(records: Sequence[Record]) -> int:
    """The usual number of cells."""
    counts = Counter(len(record) for record in records if not is_blank(record))
    return max(counts, key=lambda width: (counts[width], width))


def _completed(header: list[str], body: Sequence[Record], width: int) -> list[str]:
    """A header that is one cell shorter than the rows lacks the name of the row names, as R writes
    them, or the rows end with a separator."""
    if len(header) != width - 1:
        return header
    if all(_is_empty_at(row, width - 1) for row in body):
        return [*header, ""]
    names = [row[0] for row in body if row]
    if len(set(map(str, names))) < len(names) or any(is_number(name) and _whole(name) is None for name in names):
        raise InvalidArgument(f"the header has {width - 1} names ({listed(header)}), the rows have {width} cells")
    return ["", *header]


def _counts(cells: Sequence[object]) -> bool:
    """Whether cells count the rows, or name them by text."""
    numbers = [_whole(cell) for cell in cells]
    return None in numbers or numbers == list(range(numbers[0] or 0, (numbers[0] or 0) + len(numbers)))


def _trimmed(header: Sequence[str], body: Sequence[Record], want: Wanted) -> Sequence[str]:
    """The header without empty columns at the end of all lines."""
    end = len(header)
    while end > (want.width or 1) and not header[end - 1].strip() and all(_is_empty_at(row, end - 1) for row in body):
        end -= 1
    return header[:end]


def _is_empty_at(record: Record, place: int) -> bool:
    return place >= len(record) or is_empty(record[place])


# -- the top ---------------------------------------------------------------------------------------


def _top(records: Sequence[Record], width: int, want: Wanted) -> tuple[int, list[str] | None, str]:
    """(the first data record, the header, a warning)."""
    data = next((at for at, record in enumerate(records) if _is_data(record, width, want)), None)
    if want.names:
        # A title may pass for a row with one string and missing values.
        for at, record in enumerate(records[: len(records) if data is None else max(data + 1, TITLES_MAX)]):
            names = _names(record)
            if len(names) not in (width, width - 1) or is_blank(record):
                continue
            try:
                find(names, want)
            except InvalidArgument:
                continue
            return _after_units(records, at, width, names)
        for at, record in enumerate(records[: 1 if data is None else data + 1]):
            if len(record) in (width, width - 1) and names_some(_names(record), want):
                return _after_units(records, at, width, _names(record))  # the others are missing
    if data is None:
        data = next(at for at, record in enumerate(records) if len(record) == width and not is_blank(record))
        if len(want.texts) == 1 and not want.texts[0]:
            if len(records) == data + 1:
                raise InvalidArgument("the input has a header and no rows")
            return data + 1, _names(records[data]), ""
    above = _header(records[:data], width)
    commented = _commented(records[:data], width)
    if commented is not None and (above is None or str(records[above][0]).startswith("#")):
        return data, commented, ""
    if above is not None:
        return _after_units(records, above, width, _names(records[above]))
    for record in records[:data]:
        names = [name for name in _names(record) if name]
        if len(names) > 1 and not str(record[0]).startswith("#") and not any(map(is_number, names)):
            raise InvalidArgument(
                f"the first line has {len(names)} names ({listed(names)}), the others have {width} cells: write one name "
                "for each column"
            )
    first, counted, warning = _counted(records, data, width, want)
    if counted is None and all(map(is_blank, records[:data])):  # empty rows are rows, as further below
        first = next(at for at, record in enumerate(records) if len(record) == width)
    return first, counted, warning


def _names(record: Record) -> list[str]:
    """The cells as names of columns. numpy.savetxt writes "# " before them."""
    names = ["" if cell is None else str(cell).strip() for cell in record]
    if names and names[0].startswith("#"):
        names[0] = names[0].lstrip("# ")
        if not names[0]:
            del names[0]
    return names


def _is_data(record: Record, width: int, want: Wanted) -> bool:
    """Whether a record can be data: it has numbers where the model expects them, or only NAs."""
    if len(record) != width or is_blank(record) or str(record[0]).lstrip().startswith("#"):
        return False
    if width == want.width and len(want.texts) > 1:
        numbers = [cell for place, cell in enumerate(record) if not want.is_text(place)]
        return all(is_number(cell) or is_missing(cell) for cell in numbers)
    full = [cell for cell in record if not is_missing(cell)]
    numbers = [cell for cell in full if is_number(cell)]
    return len(numbers) == len(full) or (len(numbers) * 2 >= len(full) > width / 2)


def _full(record: Record, width: int) -> bool:
    """Whether a record can be a header: a title has one cell, the first."""
    cells = sum(not is_empty(cell) for cell in record)
    return cells >= min(2, width) or (cells == 1 and width == len(record) == 2 and is_empty(record[0]))


def _header(records: Sequence[Record], width: int) -> int | None:
    """The header among the records above the data. Titles, dates and notes may precede it,
    separated by an empty row."""
    above = [at for at, record in enumerate(records) if len(record) in (width, width - 1) and _full(record, width)]
    blank = max((at for at, record in enumerate(records) if is_blank(record)), default=-1)
    below = [at for at in above if at > blank] or above
    most = [at for at in below if 2 * sum(not is_empty(cell) for cell in records[at]) > width] or below
    return most[0] if most else None


def _after_units(records: Sequence[Record], at: int, width: int, names: list[str]) -> tuple[int, list[str], str]:
    """The header at `at`, and the first record below it and its units."""
    first = at + 1
    while first < len(records) and is_blank(records[first]) and len(records[first]) < 2 and width > 1:
        first += 1
    if more := _more_names(records[first : first + 5], width):
        return first + more, names, "the rows below the header with more names were skipped"
    below = records[first : first + 2]
    if width > 1 and [len(record) for record in below] == [width] * 2 and _are_units(*below):
        return first + 1, names, "the row below the header has no numbers and was skipped as units"
    return first, names, ""


def _more_names(records: Sequence[Record], width: int) -> int:
    """How many records below a header belong to it: pandas writes several rows of names, and then
    one with only the index's name."""
    for at in range(1, len(records) - 1):
        record, above = records[at], [cell for record in records[:at] for cell in record]
        alone = len(record) == width > 2 and is_blank(record[1:]) and not is_empty(record[0])
        if any(is_number(cell) or is_missing(cell) for cell in above):
            break
        if alone and not is_number(record[0]) and any(map(is_number, records[at + 1])):
            return at + 1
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
    numbers = [place for place, cell in enumerate(below) if is_number(cell)]
    above = [cells[place] for place in numbers if cells[place] in texts]
    if not UNKNOWN.isdisjoint(map(str.casefold, texts)):
        return False
    if len(above) == len(numbers):
        return len(numbers) > 1
    return len(set(above)) > 1 and len(above) == len(texts)


def _commented(records: Sequence[Record], width: int) -> list[str] | None:
    """The names in the last comment above the data, as numpy.savetxt writes them."""
    if not records or not str(records[-1][0] if records[-1] else "").lstrip().startswith("#"):
        return None
    names = _names(records[-1])
    return names if len(names) == width and not any(map(is_number, names)) else None


def _counted(records: Sequence[Record], data: int, width: int, want: Wanted) -> tuple[int, list[str] | None, str]:
    """Evenly spaced integers may be column names: pandas' 0, 1, 2 ..., or a spectrum's 400, 402
    ..."""
    below = [record for record in records[data + 1 :] if len(record) == width and not is_blank(record)][:SAMPLE]
    names = ["" if cell is None else str(cell).strip() for cell in records[data]]
    counted = [_whole(row[0]) for row in below] == list(range(len(below)))  # as pandas' index
    index = is_index(names[0]) and (width > (want.width or 1) or (counted and names[1:2] == ["0"]))
    whole = [_whole(cell) for cell in records[data][int(index) :]]
    steps = {b - a for a, b in pairwise(whole) if a is not None and b is not None} or {1}
    if not below or None in whole or len(steps) > 1 or min(steps) < 1:
        return data, None, ""
    pandas = whole[0] == 0 and steps == {1}
    taken = f"the first record ({listed(names)}) was read as"
    columns = [[_has_decimals(row[at]) for row in below if not is_missing(row[at])] for at in range(int(index), width)]
    always = any(column and all(column) for column in columns)
    mixed = any(any(column) and not all(column) for column in columns)
    sure = always and not mixed and sum(map(sum, columns)) >= DECIMALS_FROM  # only the names have none
    if index or sure or (always and len(whole) >= (3 if pandas else HEADER_FROM)):
        return data + 1, names, "" if pandas else f"{taken} the names of the columns"
    years = _are_years(whole) and not any(_are_years([_whole(cell)]) for row in below for cell in row)
    if years and len(whole) > 2:
        return data + 1, names, f"{taken} the names of the columns"
    if [_whole(cell) for cell in below[0]] == list(range(width, 2 * width)):  # numpy.arange
        return data, None, ""
    if not pandas and not (years and len(whole) == 2 and steps == {1}):
        return data, None, f"{taken} a row, not as names" if len(whole) > 2 and not always else ""
    if pandas and len(whole) >= HEADER_FROM and not always:
        return data + 1, names, ""
    whose = "that pandas gives to" if pandas else "of the"
    raise InvalidArgument(
        f"the first record, {listed(names)}, may be a row or the names {whose} columns: give the columns names in the "
        "first line, or write the rows as .jsonl or .npy"
    )


def _are_years(numbers: Sequence[int | None]) -> bool:
    return all(number is not None and 1900 <= number <= 2100 for number in numbers)


def _whole(cell: object) -> int | None:
    found = number(cell) if isinstance(cell, str) else cell
    return found if isinstance(found, int) and not isinstance(found, bool) else None


def _has_decimals(cell: object) -> bool:
    return is_number(cell) and any(mark in str(cell).lower() for mark in ".,e")


# -- the columns -----------------------------------------------------------------------------------


def _without_header(body: Sequence[Record], width: int, want: Wanted) -> Found:
    while width > (want.width or 1) and all(_is_empty_at(row, width - 1) for row in body):
        width -= 1  # separators at the end of all lines
    if want.unclear:
        return find([""] * width, want)
    if want.width not in (None, width):
        raise InvalidArgument(
            f"the input has {width} columns without names, the model expects {want.width}: {want.model}. Omit the "
            f"others{f', or write names into the first line: {listed(want.names)}' if want.names else ''}"
        )
    places = tuple(range(width))
    top = ["" if cell is None else str(cell) for cell in body[0]]
    if want.texts == (True,) and width == 1 and len(body) > 1 and len(top[0].split()) == 1:
        raise _may_be_name(top[0], want.names[0] if want.names else "text")
    if want.names and width > 1:
        if want.texts == (True,):  # nothing distinguishes names from data
            raise InvalidArgument(
                f"the first record, {listed(top)}, may be a row or the names of the columns; the model expects "
                f"{listed(want.names, 9)}: write these names into the first line"
            )
        return Found(places, f"the input names no columns: they were taken as {listed(want.names)}")
    if want.texts == (True,) and len(body) > 1:
        return Found(places, f"the first record ({listed(top)}) was read as a row, not as names of columns")
    return Found(places)


def _may_be_name(word: str, name: str) -> InvalidArgument:
    return InvalidArgument(
        f"the first line, {word.strip()[:40]!r}, may be a string or the name of the column: name the column {name}, or use "
        ".jsonl"
    )


def _marks(body: Sequence[Record], numbers: Sequence[int]) -> Marks:
    marked = any(type(cell) is str and ("," in cell or cell.count(".") > 1) for row in body for cell in row)
    if not marked:  # the usual case, and a table may be wide
        return Marks()
    cells = [cell for row in body for place in numbers if place < len(row) and isinstance(cell := row[place], str)]
    cells = [cell for cell in cells if is_number(cell)]
    commas = [cell for cell in cells if "," in cell]
    found = marks(commas, (cell for cell in cells if "," not in cell))
    if found is None:
        example = commas[0]
        raise InvalidArgument(
            f"{example.strip()} may be a decimal comma or a comma between thousands: write numbers without commas"
        )
    return found


def _right(body: Sequence[Record], width: int, numbers: Sequence[int]) -> float:
    body = body[:SAMPLE]
    right = sum(
        len(row) == width and all(is_number(row[place]) or is_missing(row[place]) for place in numbers) for row in body
    )
    return right / len(body)


# -- one column of text ----------------------------------------------------------------------------


def header_of_texts(records: Sequence[Record]) -> int:
    """The first non-blank record, or the one that names a string column below titles and
    comments."""
    width = _width(records)
    first = next(at for at, record in enumerate(records) if not is_blank(record))
    for at, record in enumerate(records[:TITLES_MAX]):
        if _full(record, width) and not str(record[0]).startswith("#"):
            named = len(record) in (width, width - 1) and any(is_text_name(str(cell)) for cell in record)
            return at if named and not any(map(is_number, record)) else first
    return first


def _texts(records: Sequence[Record], want: Wanted) -> Layout:
    width = _width(records)
    first = header_of_texts(records)
    top = records[first]
    body = [record for record in records[first + 1 :] if not is_blank(record)]
    if width > 1:
        names = _names(top)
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
        found = find(names, want)
        name, place = names[found.places[0]], found.places[0]
        rows = [row for row in body if len(row) == width]
        if (
            name.casefold() != "text"
            and name not in want.inputs
            and all(is_number(row[place]) for row in rows)
            and not all(is_number(cell) for row in rows for cell in row)
        ):
            raise InvalidArgument(
                f"the model expects one string, and the column {name!r} holds numbers: name the column with the strings text"
            )
        return Layout(first + 1, found.places, width, note=found.note, right=_right(body, width, ()) if body else 0.0)
    word = str(top[0]).strip()
    if names_text(word, want):
        if not body:
            raise InvalidArgument("the input has a header and no rows")
        return Layout(first + 1, (0,), 1)
    if body and (len(word.split()) == 1 or is_text_name(word)):
        if word == "0" and not all(is_number(row[0]) for row in body):  # pandas' name of the only column
            return Layout(first + 1, (0,), 1)
        raise _may_be_name(word, "text")
    note = ""
    if _is_short(word, [str(row[0]) for row in body if row]):
        note = f"the first line, {word!r}, was read as a string: if it is the name of the column, name the column text"
    return Layout(0, (0,), 1, note=note)


def _is_short(top: str, others: Sequence[str]) -> bool:
    """Whether the first line is so much shorter than all others that it may name them."""
    words = len(top.split())
    fewest = min((len(text.split()) for text in others), default=0)
    return len(others) > 1 and top.rstrip(":")[-1:].isalnum() and words < 4 and fewest > 2 * words
