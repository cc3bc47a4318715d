# Tables as the first release reads them.
#
# Rule 1: a job is read by one set of rules to its end. A job whose plan names no rules was counted
#         by a release that had only these.
# Rule 2: they never change. Fixes go into the other readers.
from __future__ import annotations

import csv
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import MEMBER_BYTES_MAX, ROWS_MAX, Array, Bad, Budget, Chunk, Reader

INDEX_EVERY: Final = 1024
"""The interval of records whose offsets are kept: 8 MB for ROWS_MAX."""


class Npy(Reader):
    """kind "npy": rows are on the first axis. Memory mapped, so a task reads only its part."""

    def __init__(self, path: str) -> None:
        try:
            with open(path, "rb") as file:
                np.lib.format.read_magic(file)
            # Never load pickled objects: that would run the sender's code.
            self._array: Array = np.load(path, mmap_mode="r", allow_pickle=False)
        except (ValueError, OSError, EOFError, SyntaxError, TypeError, OverflowError, RecursionError) as error:
            raise InvalidArgument(f"the input is not a readable .npy array: {error}") from error
        if self._array.ndim == 0:
            raise InvalidArgument("the .npy array has no axes: its first axis must be the batch axis")
        if self._array.dtype.kind not in "biufU":
            raise InvalidArgument(f"the .npy array is of {self._array.dtype}: only numbers and text are read")
        if len(self._array) > ROWS_MAX:
            raise InvalidArgument(f"the .npy array has {len(self._array)} rows: at most {ROWS_MAX} are read")

    def count(self) -> int:
        return len(self._array)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        return Chunk(list(range(first, last)), np.asarray(self._array[first:last]))

    def close(self) -> None:
        del self._array


class Records(Reader):
    """A text file of records, with an index of where every INDEX_EVERY-th one begins.

    The index reaches as far as the file was read.
    """

    def __init__(self, path: str) -> None:
        self._file = open(path, "rb")  # noqa: SIM115 - closed by close()
        self._offsets: list[int] = [0]
        self._count: int | None = None

    def _parse(self, lines: Iterator[bytes]) -> Iterator[object]:
        raise NotImplementedError

    def _lines_from(self, number: int) -> Iterator[object]:
        """Records from `number`, a multiple of INDEX_EVERY that the index has reached; extends the
        index."""
        at = self._offsets[number // INDEX_EVERY]
        self._file.seek(at)

        def lines() -> Iterator[bytes]:
            nonlocal at
            while line := self._file.readline(MEMBER_BYTES_MAX + 1):
                if len(line) > MEMBER_BYTES_MAX:
                    raise InvalidArgument(f"a line of the input has more than {MEMBER_BYTES_MAX} bytes")
                at += len(line)
                yield line

        for record in self._parse(lines()):
            number += 1
            if number > ROWS_MAX:
                raise InvalidArgument(f"the input has more than {ROWS_MAX} rows: split it")
            if number == len(self._offsets) * INDEX_EVERY:
                self._offsets.append(at)
            yield record
        self._count = number

    def count(self) -> int:
        if self._count is None:
            for _ in self._lines_from((len(self._offsets) - 1) * INDEX_EVERY):
                pass
            assert self._count is not None
        return self._count

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        start = min(first // INDEX_EVERY, len(self._offsets) - 1) * INDEX_EVERY
        records = islice(self._lines_from(start), first - start, last - start)
        return Chunk(list(range(first, last)), records)

    def close(self) -> None:
        self._file.close()


class JsonLines(Records):
    """kind "jsonl": one JSON value per line: a row, or an object of the model's inputs by name.
    Blank lines are skipped."""

    def _parse(self, lines: Iterator[bytes]) -> Iterator[object]:
        for line in lines:
            if line.strip():
                try:
                    yield msgspec.json.decode(line)
                except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
                    yield Bad(f"is not valid JSON: {error}")


class Csv(Records):
    """kind "csv": one record per row, numbers or text. A first record that is not all numbers is
    the header."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        bom = 3 if self._file.read(3) == b"\xef\xbb\xbf" else 0
        self._file.seek(bom)
        read = bom

        def lines() -> Iterator[str]:
            nonlocal read
            while line := self._file.readline(MEMBER_BYTES_MAX + 1):
                read += len(line)
                yield line.decode("utf-8", "replace")

        try:
            fields = next(csv.reader(lines()), [])
        except csv.Error as error:
            self._file.close()
            raise InvalidArgument(f"the input is not a readable CSV file: {error}") from error
        self._header = fields if any(isinstance(_number(field), str) for field in fields) else None
        self._offsets = [bom if self._header is None else read]

    def _parse(self, lines: Iterator[bytes]) -> Iterator[object]:
        try:
            for fields in csv.reader(line.decode("utf-8", "replace") for line in lines):
                if not fields:
                    continue
                values = [_number(field) for field in fields]
                if self._header is None:
                    yield values
                elif len(values) == len(self._header):
                    yield dict(zip(self._header, values, strict=True))
                else:
                    yield Bad(f"has {len(values)} fields, the header has {len(self._header)}")
        except csv.Error as error:
            raise InvalidArgument(f"the input is not a readable CSV file: {error}") from error


def _number(text: str) -> int | float | str:
    """`text` as a number if it is one, otherwise unchanged."""
    if "_" in text:  # only Python takes 1_000 for a number
        return text
    for kind in (int, float) if len(text) <= 18 else (float,):
        try:
            return kind(text)
        except ValueError:
            continue
    return text
