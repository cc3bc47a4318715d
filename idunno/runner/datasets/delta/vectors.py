"""Deletion vectors. `deltalake` would decode all of a table at once, and fetch them by itself."""

from __future__ import annotations

import base64
import io
import string
import struct
import uuid
import zlib
from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import unquote

import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets.delta import Vector

MAGIC: Final = 1681511377
WITH_RUNS: Final = 12347
"""The first two bytes of a Roaring bitmap that may have run containers."""
ARRAY_ROWS_MAX: Final = 4096
_Z85_TO_BASE85: Final = str.maketrans(
    string.ascii_letters + ".-:+=^!/*?&<>()[]{}@%$#", string.ascii_letters.swapcase() + "!#$%&()*+-;<=>?@^_`{|}~"
)


def vector_of(descriptor: Mapping[str, Any]) -> Vector:
    """The place of a vector with its length before it, and its checksum after it."""
    kind, text, size = descriptor["storageType"], descriptor["pathOrInlineDv"], descriptor["sizeInBytes"]
    if kind == "i":
        return Vector("", inline=_framed(_z85(text)[:size]))
    if kind == "u":
        path = f"{text[:-20]}/deletion_vector_{uuid.UUID(bytes=_z85(text[-20:]))}.bin".removeprefix("/")
    else:
        path = unquote(text)
    start = descriptor["offset"] or 1  # after the version of the file's format
    return Vector(path, start, start + size + 8)


def _z85(text: str) -> bytes:
    return base64.b85decode(text.translate(_Z85_TO_BASE85))


def _framed(bitmap: bytes) -> bytes:
    return len(bitmap).to_bytes(4) + bitmap + zlib.crc32(bitmap).to_bytes(4)


def deleted_rows(vector: bytes) -> Any:
    """Their numbers in the file, as a sorted array. Raises InvalidArgument."""
    rows, stream = [np.empty(0, np.int64)], io.BytesIO(vector[4:-4])
    if not vector:
        return rows[0]
    try:
        magic, bitmaps = struct.unpack("<IQ", stream.read(12))
        if magic != MAGIC or vector != _framed(vector[4:-4]):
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
