# A sample of the rows that a model's process predicted today, in shared memory that the process
# writes (features/drift/runner.py) and its node reads.
#
# Why: the node can read it at any time, also when the process is busy or has died, and the process
#      never waits for the node.
# Rule 1: the node does not trust the process. A row that is half written, or is not a row, is
#         skipped.
from __future__ import annotations

import mmap
import struct
import zlib
from typing import Final, NamedTuple, TypeAlias

import msgspec

from idunno.ipc import activity

ROWS: Final = 512
"""With this many rows, a shift of a column by half a standard deviation begins to show."""
SLOT_BYTES: Final = 2560
"""Room for 200 numbers and an output."""
_HEAD: Final = struct.Struct("<QQ")
"""The day, and how many rows it had."""
_SLOT_HEAD: Final = struct.Struct("<II")
"""Length and checksum."""
SIZE: Final = _HEAD.size + ROWS * SLOT_BYTES
"""The sample follows the page of activity.py. Only slots that are used take memory."""

Cell: TypeAlias = float | str | None


class SampledRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    inputs: dict[str, Cell | list[Cell]]
    """A list has a cell for each column of that input."""
    answers: dict[str, Cell]


class Sample(NamedTuple):
    day: int  # since 1970, in UTC
    total: int  # of all rows, from which these were drawn
    rows: list[SampledRow]


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(SampledRow).decode


class SamplePage:
    def __init__(self, descriptor: int) -> None:
        self._page = mmap.mmap(descriptor, SIZE, offset=activity.SIZE)

    def count(self, day: int, rows: int) -> None:
        """Call it after their slots are written."""
        _HEAD.pack_into(self._page, 0, day, rows)

    def put(self, slot: int, row: SampledRow) -> None:
        for shown in (row, SampledRow({}, row.answers), SampledRow({}, {})):
            content = _encode(shown)
            if _SLOT_HEAD.size + len(content) <= SLOT_BYTES:
                break
        at, content = _HEAD.size + slot * SLOT_BYTES, _SLOT_HEAD.pack(len(content), zlib.crc32(content)) + content
        self._page[at : at + len(content)] = content

    def counted(self) -> tuple[int, int]:
        """The day, and how many rows it had."""
        return _HEAD.unpack_from(self._page)

    def copy(self) -> bytes:
        """What `sample_of` reads."""
        return self._page[: _HEAD.size + min(ROWS, self.counted()[1]) * SLOT_BYTES]

    def close(self) -> None:
        self._page.close()


def sample_of(copy: bytes) -> Sample:
    day, count = _HEAD.unpack_from(copy)
    rows = []
    for at in range(_HEAD.size, len(copy), SLOT_BYTES):
        length, checksum = _SLOT_HEAD.unpack_from(copy, at)
        content = copy[at + _SLOT_HEAD.size : at + min(SLOT_BYTES, _SLOT_HEAD.size + length)]
        if zlib.crc32(content) == checksum:
            try:
                rows.append(_decode(content))
            except (msgspec.MsgspecError, UnicodeDecodeError):
                continue  # rule 1
    return Sample(day, count, rows)
