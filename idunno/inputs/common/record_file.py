# Text files of consecutive records, of any size.
#
# Rule 1: memory holds the records of one chunk, and a sparse index of offsets.
from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.decompression import DAMAGE_ERRORS
from idunno.inputs.common.rows import MEMBER_BYTES_MAX, ROWS_MAX

INDEX_EVERY: Final = 1024
"""The interval of records whose offsets are kept: 8 MB for ROWS_MAX."""


class RecordFile:
    """Finds and counts the records of a file. Its subclasses know what a record is."""

    def __init__(self, file: IO[bytes], first: int) -> None:
        """`first`: the offset of the first record."""
        self._file = file
        self._offset = first
        self._index = [first]
        self._next = (0, first)  # the record after the last one that was read, and its offset
        self._count: int | None = None

    def _skip_records(self, lines: Iterator[bytes]) -> Iterator[bool]:
        """Skip each record, and yield whether it holds anything."""
        raise NotImplementedError

    def _lines(self, offset: int) -> Iterator[bytes]:
        """The lines from offset `offset` on. `self._offset` is where the next one begins."""
        self._offset = offset
        readline = self._file.readline
        try:
            self._file.seek(offset)
            while line := readline(MEMBER_BYTES_MAX + 1):
                if len(line) > MEMBER_BYTES_MAX:
                    raise InvalidArgument(f"a line of the input has more than {MEMBER_BYTES_MAX} bytes")
                self._offset += len(line)
                yield line
        except DAMAGE_ERRORS as error:
            raise InvalidArgument(f"the input is truncated or damaged: {error}") from error

    def _lines_from(self, number: int) -> Iterator[bytes]:
        """The lines from record `number` on."""
        next_number, offset = self._next
        if next_number != number:
            entry = min(number // INDEX_EVERY, len(self._index) - 1)
            offset = self._index[entry]
            if entry * INDEX_EVERY < number:
                self._skip(entry, number - entry * INDEX_EVERY)
                offset = self._offset
        return self._lines(offset)

    def _skip(self, entry: int, records: int | None = None) -> int:
        """Skip this many records, or all, starting at an index entry, and extend the index.

        Returns the number of records up to the last one that holds anything.
        """
        last = 0
        skipped = islice(self._skip_records(self._lines(self._index[entry])), records)
        for number, has_content in enumerate(skipped, entry * INDEX_EVERY + 1):
            if has_content:
                last = number
            if not number % INDEX_EVERY and number == len(self._index) * INDEX_EVERY:
                if number > ROWS_MAX:
                    raise InvalidArgument(f"the input has more than {ROWS_MAX} rows: split it")
                self._index.append(self._offset)
        return last

    def count(self) -> int:
        """Records up to the last one that holds anything."""
        if self._count is None:
            self._count = self._skip(0)
        return self._count

    def close(self) -> None:
        self._file.close()
