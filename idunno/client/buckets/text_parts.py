# Joins CSV or JSON Lines parts into one file. Cells are copied as they are, so a worker reads them
# as it would read one part.
#
# Rule 1: a first line is dropped only if it is certain to be a header, and kept only if it is
#         certain to be a row.
from __future__ import annotations

import csv
import io
import json
import re
from collections import deque
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import Part
from idunno.inputs.common import decompression
from idunno.inputs.common.cells import is_missing, is_number
from idunno.inputs.common.column_matching import fold_name, has_all_names
from idunno.inputs.common.rows import MEMBER_BYTES_MAX
from idunno.inputs.tables.escapes import AMBIGUOUS, Escapes, Quoting

STEP_BYTES: Final = 4 * 1024 * 1024


def merge_csv(parts: Sequence[Part], file: IO[bytes], given: Sequence[str] = ()) -> Generator[bool]:
    """Yields after each step, and deletes each part once it is read. `given`: the columns of parts
    without a header. Raises InvalidArgument."""
    tops = []
    for part in parts:
        with closing(_lines(part)) as lines:
            if top := next(filter(bytes.strip, lines), b""):
                tops.append((part, top.removesuffix(b"\r"), next(lines, b"")))
        yield True
    if not tops:
        raise InvalidArgument(f"{parts[0].path} and the other parts have no rows: check the prefix")
    header = tops[0][1]
    separator = max(",;\t|", key=re.sub(r'"[^"]*"', "", header.decode(errors="replace")).count)
    names = list(given) or _header(tops, separator)
    header = _cells_after(given, separator)[1:] or header
    added = [key for key in parts[0].partition if key not in names]
    if names:
        file.write(header + _cells_after(added, separator) + b"\n")
    elif added:
        raise InvalidArgument(
            f"{parts[0].path} has no header, but its folders name columns: give `--names` or `names=`"
        )
    for part, _, _ in tops:
        with closing(_lines(part)) as lines:
            top = next(filter(bytes.strip, lines))
            has_header = _repeats(part, _cells(top, separator), given) if given else bool(names)
            rows: Iterable[bytes] = lines if has_header else chain([top], lines)
            cells = _cells_after([part.partition[key] for key in added], separator)
            yield from _write(_rows(part, rows, cells, separator, len(names)), file)
        part.path.unlink()


def _repeats(part: Part, top: Sequence[str], given: Sequence[str]) -> bool:
    """Whether a part's first record is the given header. Raises InvalidArgument for another one."""
    is_same = list(map(fold_name, top)) == list(map(fold_name, given))
    if len(top) > len(given) or (has_all_names(top, given) and not is_same):
        raise InvalidArgument(
            f"{part.path} has other columns than `--names` or `names=`: name all of them, in their order"
        )
    return is_same


def _header(tops: Sequence[tuple[Part, bytes, bytes]], separator: str) -> list[str]:
    """The columns' names, from the first two lines of each part; none if all lines are rows."""
    first, header, _ = tops[0]
    names = _cells(header, separator)
    is_repeated = len(tops) > 1 and all(top == header for _, top, _ in tops)
    if not is_repeated and all(_is_numbers(_cells(top, separator), len(names)) for _, top, _ in tops):
        return []
    for part, top, _ in tops:
        if top != header:
            raise InvalidArgument(
                f"{first.path} and {part.path} begin with different lines: write all parts with a header, and with the "
                "same columns in the same order, or give `--names` or `names=` if they have none"
            )
    if _cells(header + b"\n", separator) != names:  # its other lines would become rows
        raise InvalidArgument(f"a column's name in {first.path} has a line break: rename it, or write Parquet")
    for part, top, second in tops:
        is_title = b'"' not in second and len(_cells(second, separator)) > len(names)
        if is_title or top.lower().startswith((b"#", b"sep=")) or any(map(is_number, names)):
            raise InvalidArgument(
                f"the first line of {part.path} may not be a header: begin each part with names that are not numbers"
            )
    return names


def _is_numbers(cells: Sequence[str], width: int) -> bool:
    return len(cells) == width and any(map(is_number, cells)) and all(is_number(c) or is_missing(c) for c in cells)


def _cells(line: bytes, separator: str) -> list[str]:
    with suppress(csv.Error):
        return next(csv.reader([line.decode(errors="replace")], delimiter=separator), [])
    return []


def _cells_after(values: Sequence[object], separator: str) -> bytes:
    """Each with a separator before it."""
    text = io.StringIO()
    csv.writer(text, delimiter=separator).writerow(["", *values])
    return text.getvalue().removesuffix("\r\n").encode() if values else b""


def _rows(part: Part, lines: Iterable[bytes], cells: bytes, separator: str, width: int) -> Iterator[bytes]:
    """Appends `cells` to each line that ends a record, which a line break in quotes does not."""
    for record in _Records(part, lines, separator, width):
        bare = record.removesuffix(b"\r")
        yield bare + cells if bare or width == 1 else bare


class _Records:
    """The records of a part, as a worker will find them. Raises InvalidArgument."""

    def __init__(self, part: Part, lines: Iterable[bytes], separator: str, width: int) -> None:
        self._part, self._lines, self._width = part, iter(lines), width
        self._ahead: deque[bytes] = deque()  # lines that were read to judge an earlier one
        self._escapes = Escapes(separator, partial(csv.reader, delimiter=separator, strict=True), spaced=False)
        line = rb'(?:(?:"(?:TEXT|"")*+"[^SEP]*+|(?!")[^SEP]*+)(?:SEP|\Z))*+'
        line = line.replace(b"SEP", re.escape(separator.encode()))
        self._plain, self._escaped = (re.compile(line.replace(b"TEXT", one)) for one in (rb'[^"]++', rb'[^"\\]++|\\.'))

    def __iter__(self) -> Iterator[bytes]:
        while (line := self._next()) is not None:
            yield self._record(line) if b'"' in line else line

    def _next(self) -> bytes | None:
        return self._ahead.popleft() if self._ahead else next(self._lines, None)

    def _record(self, first: bytes) -> bytes:
        """Spark writes \\" for a quotation mark, but a Windows path may end in it too."""
        taken = [first]
        # Read as plain, each of Spark's records might keep a cell open up to the part's end.
        count = 0 if b'\\"' in first else self._lines_until(self._plain, taken)
        if any(b'\\"' in line for line in taken):
            texts = (line.decode(errors="replace") + "\n" for line in self._from(taken))
            verdict = self._escapes.judge(texts, self._width)
            if verdict.quoting is Quoting.BOTH:
                raise InvalidArgument(f"a record of {self._part.path} {AMBIGUOUS}")
            count = self._lines_until(self._escaped, taken) if verdict.quoting is Quoting.NEITHER else verdict.lines
        if not count:  # the cell would swallow rows of the next part
            raise InvalidArgument(
                f"{self._part.path} has a quotation mark that is never closed: correct it, or write Parquet"
            )
        self._ahead.extendleft(reversed(taken[count:]))
        return b"\n".join(taken[:count])

    def _lines_until(self, closed: re.Pattern[bytes], taken: list[bytes]) -> int:
        """The record's lines, in a grammar that allows stray quotation marks. 0: it has no end."""
        size = 0
        for at, line in enumerate(self._from(taken)):
            if b'"' in line and closed.fullmatch(b'"' * bool(at) + line.removesuffix(b"\r")):
                return at + 1
            if (size := size + len(line)) > MEMBER_BYTES_MAX:
                break
        return 0

    def _from(self, taken: list[bytes]) -> Iterator[bytes]:
        """These lines, and then later ones, which are added to them."""
        yield from taken[:]
        while (line := self._next()) is not None:
            taken.append(line)
            yield line


def merge_json_lines(parts: Sequence[Part], file: IO[bytes]) -> Generator[bool]:
    """Yields after each step, and deletes each part once it is read. Raises InvalidArgument."""
    for part in parts:
        with closing(_lines(part)) as lines:
            yield from _write(_objects(part, filter(None, map(bytes.strip, lines))), file)
        part.path.unlink()


def _objects(part: Part, lines: Iterable[bytes]) -> Iterator[bytes]:
    fields = {key: json.dumps({key: value}, ensure_ascii=False)[1:-1].encode() for key, value in part.partition.items()}
    named = re.compile(b"|".join(re.escape(field.partition(b'": ')[0]) + b'"' for field in fields.values()))
    needs_objects = fields or not re.search(r"(?i)\.(jsonl|ndjson)(\.gz|\.zstd?)?$", part.path.name)
    for line in lines:
        if needs_objects and not (line.startswith(b"{") and line.endswith(b"}")):
            raise InvalidArgument(f"a line of {part.path} is not a JSON object: write each part with one object a line")
        if fields:
            own = _keys(line) if named.search(line) else ()
            items = [line[1:-1].strip(), *(field for key, field in fields.items() if key not in own)]
            line = b"{" + b", ".join(filter(None, items)) + b"}"
        yield line


def _keys(line: bytes) -> Sequence[str]:
    try:
        return list(json.loads(line))
    except ValueError, RecursionError:  # the worker reports that for its row
        return ()


def _lines(part: Part) -> Generator[bytes]:
    """In UTF-8, without the line feed."""
    try:
        with part.path.open("rb") as stored:
            file = decompression.text(decompression.decompressed(stored))
            while line := file.readline(MEMBER_BYTES_MAX + 1):
                if len(line) > MEMBER_BYTES_MAX:
                    raise InvalidArgument(f"a line of {part.path} has more than {MEMBER_BYTES_MAX} bytes: shorten it")
                yield line.removesuffix(b"\n")
    except decompression.DAMAGE_ERRORS as error:
        raise InvalidArgument(f"{part.path} is truncated or damaged ({error}): write it again") from error


def _write(lines: Iterable[bytes], file: IO[bytes]) -> Iterator[bool]:
    size = 0
    for line in lines:
        size += file.write(line + b"\n")
        if size >= STEP_BYTES:
            size = 0
            yield True
    yield True
