"""The first lines of delimited text, from which its format is detected."""

from __future__ import annotations

import re
from typing import IO, Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import HEAD_ROWS, MEMBER_BYTES_MAX

HEAD_BYTES: Final = 1024 * 1024
"""The sample has this size or HEAD_ROWS records, and at least three records."""
_QUOTE: Final = ord('"')
_WITHIN_CELL: Final = rb"(?:(?<=[^,;\t| ])|(?<=[^,;\t|] ))"
_leaves_open: Final = re.compile(rb'(?:[^"]++|' + _WITHIN_CELL + rb'"|"(?:[^"]++|"")*+")*+"').match
"""Whether a line ends inside a quoted cell, for any of the usual separators."""


class Head(NamedTuple):
    lines: list[bytes]
    is_whole: bool  # no record of it continues in later lines
    end: int  # the offset up to which the file was read


def read_head(file: IO[bytes]) -> Head:
    """It ends with a record, however many lines that has. `file` stays where it is. Raises
    InvalidArgument."""
    lines: list[bytes] = []
    start, size, records = file.tell(), 0, 0
    is_open, closed_lines, closed_size = False, 0, 0
    while line := file.readline(MEMBER_BYTES_MAX + 1):
        if len(line) > MEMBER_BYTES_MAX:
            raise InvalidArgument(f"a line of the input has more than {MEMBER_BYTES_MAX} bytes")
        lines.append(line)
        size += len(line)
        if _QUOTE in line:
            is_open = _leaves_open(b'"' * is_open + line) is not None
        if not is_open:
            records, closed_lines, closed_size = records + 1, len(lines), size
        if (
            records >= HEAD_ROWS
            or (closed_size >= HEAD_BYTES and records >= 3)
            or size - closed_size > MEMBER_BYTES_MAX
        ):
            break
    is_whole = is_open or not file.read(1)  # a quotation mark that is still open is a mistake
    file.seek(start)
    return Head(lines[: closed_lines + HEAD_ROWS], is_whole, start + size)


def decode_sample(line: bytes) -> str:
    """A sample line, decoded leniently: numbers and column names are readable in any encoding."""
    try:
        return line.decode()
    except UnicodeDecodeError:
        return line.decode("cp1252", "replace")
