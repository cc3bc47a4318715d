# Text files of consecutive records, of any size.
#
# Rule 1: memory holds the records of one chunk, and a sparse index of offsets.
from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.decompression import DAMAGED
from idunno.inputs.common.rows import MEMBER_BYTES_MAX, ROWS_MAX

INDEX_EVERY: Final = 1024
"""The interval of records whose offsets are kept: 8 MB for ROWS_MAX."""


class RecordFile:
    """Finds and counts the records of a file. Its subclasses know what a record is."""

    def __init__(self, file: IO[bytes], first: int) -> None:
        """`first`: the offset of the first record."""
        self._file = file
        self._at = first
        self._index = [first]
        self._next = (0, first)  # the record after the last one that was read, and its offset
        self._count: int | None = None

    def _records(self, lines: Iterator[bytes]) -> Iterator[bool]:
        """Skip each record, and yield whether it holds anything."""
        raise NotImplementedError

    def _lines(self, at: int) -> Iterator[bytes]:
        """The lines from offset `at` on. `self._at` is where the next one begins."""
        self._at = at
        readline = self._file.readline
        try:
            self._file.seek(at)
            while line := readline(MEMBER_BYTES_MAX + 1):
                if len(line) > MEMBER_BYTES_MAX:
                    raise InvalidArgument(f"a line of the input has more than {MEMBER_BYTES_MAX} bytes")
                self._at += len(line)
                yield line
        except DAMAGED as error:
            raise InvalidArgument(f"the input is truncated or damaged: {error}") from error

    def _from(self, number: int) -> Iterator[bytes]:
        """The lines from record `number` on."""
        near, at = self._next
        if near != number:
            entry = min(number // INDEX_EVERY, len(self._index) - 1)
            at = self._index[entry]
            if entry * INDEX_EVERY < number:
                self._skip(entry, number - entry * INDEX_EVERY)
                at = self._at
        return self._lines(at)

    def _skip(self, entry: int, records: int | None = None) -> int:
        """Skip this many records, or all, starting at an index entry, and extend the index.

        Returns the number of records up to the last one that holds anything.
        """
        last = 0
        passed = islice(self._records(self._lines(self._index[entry])), records)
        for number, full in enumerate(passed, entry * INDEX_EVERY + 1):
            if full:
                last = number
            if not number % INDEX_EVERY and number == len(self._index) * INDEX_EVERY:
                if number > ROWS_MAX:
                    raise InvalidArgument(f"the input has more than {ROWS_MAX} rows: split it")
                self._index.append(self._at)
        return last

    def count(self) -> int:
        """Records up to the last one that holds anything."""
        if self._count is None:
            self._count = self._skip(0)
        return self._count

    def close(self) -> None:
        self._file.close()
