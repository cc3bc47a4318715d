"""Deletion vectors. `deltalake` would decode all of a table at once, and fetch them by itself."""

from __future__ import annotations

import io
import struct
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets.log_entries import framed

MAGIC: Final = 1681511377
WITH_RUNS: Final = 12347
"""The first two bytes of a Roaring bitmap that may have run containers."""
ARRAY_ROWS_MAX: Final = 4096


def deleted_rows(vector: bytes) -> Any:
    """Their numbers in the file, as a sorted array. Raises InvalidArgument."""
    rows, stream = [np.empty(0, np.int64)], io.BytesIO(vector[4:-4])
    if not vector:
        return rows[0]
    try:
        magic, bitmaps = struct.unpack("<IQ", stream.read(12))
        if magic != MAGIC or vector != framed(vector[4:-4]):
            raise ValueError("its checksum or format is wrong")
        for _ in range(bitmaps):
            high = _numbers(stream, "<u4", 1) << 32
            rows += (high + low for low in _containers(stream))
    except (ValueError, struct.error) as error:
        raise InvalidArgument(f"its deletion vector is damaged ({error}): restore the table") from None
    return np.concatenate(rows)


def _containers(stream: io.BytesIO) -> Iterator[Any]:
    """The numbers in each container of a 32-bit Roaring bitmap."""
    cookie, last = _numbers(stream, "<u2", 2)
    count = last + 1 if cookie == WITH_RUNS else _numbers(stream, "<u4", 1)[0]
    runs = int.from_bytes(stream.read((count + 7) // 8), "little") if cookie == WITH_RUNS else 0
    headers = _numbers(stream, "<u2", 2 * count).reshape(-1, 2)
    if cookie != WITH_RUNS or count >= 4:
        stream.read(4 * count)  # the containers' offsets
    for at, (key, more) in enumerate(headers):  # it has 1 + more numbers
        if runs >> at & 1:
            pairs = _numbers(stream, "<u2", 2 * _numbers(stream, "<u2", 1)[0]).reshape(-1, 2)
            low = np.concatenate([np.arange(first, first + length + 1) for first, length in pairs])
        elif more < ARRAY_ROWS_MAX:
            low = _numbers(stream, "<u2", more + 1)
        else:
            low = np.flatnonzero(np.unpackbits(np.frombuffer(stream.read(8192), np.uint8, 8192), bitorder="little"))
        yield (key << 16) + low


def _numbers(stream: io.BytesIO, kind: str, count: int) -> Any:
    return np.frombuffer(stream.read(count * np.dtype(kind).itemsize), kind, count).astype(np.int64)
