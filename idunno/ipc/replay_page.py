# The latest records of a model's process, in shared memory that the process writes
# (features/replay/runner.py) and its node reads. The records form a ring, with an index before it.
#
# Rule 1: the node does not trust the process, and never decodes a record. One that is half written
#         or overwritten fails its checksum, and is skipped.
from __future__ import annotations

import mmap
import struct
import zlib
from typing import Final

import msgspec

from idunno.ipc import activity, sample_page
from idunno.ipc.inference import ROWS_MAX

SLOTS: Final = 256
RING_BYTES: Final = 4 * 1024 * 1024
"""Only the part that has been written takes memory."""
RECORD_BYTES_MAX: Final = RING_BYTES // 2
"""Room for a photo. A record must also fit a frame of control.py."""
_SLOT: Final = struct.Struct("<dIIII")
"""Time, rows, offset, length and checksum."""
_INDEX_BYTES: Final = SLOTS * _SLOT.size
OFFSET: Final = -(-(activity.SIZE + sample_page.SIZE) // mmap.PAGESIZE) * mmap.PAGESIZE
SIZE: Final = _INDEX_BYTES + RING_BYTES
HOME_PAGE: Final = b"GET /"
"""The content of a record without rows, for a web app that has answered this request."""


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    at_s: float  # by the machine's monotonic clock
    rows: int  # 0: it stands for rows that could not be recorded
    content: bytes


class ReplayPage:
    def __init__(self, descriptor: int) -> None:
        self._page = mmap.mmap(descriptor, SIZE, offset=OFFSET)
        self._slot, self._end = 0, _INDEX_BYTES

    def put(self, record: Record) -> None:
        content = record.content
        at = self._end if self._end + len(content) <= SIZE else _INDEX_BYTES
        self._end = at + len(content)
        self._page[at : self._end] = content
        slot = record.at_s, record.rows, at, len(content), zlib.crc32(content)
        _SLOT.pack_into(self._page, self._slot * _SLOT.size, *slot)
        self._slot = (self._slot + 1) % SLOTS

    def records(self) -> list[Record]:
        """Newest first."""
        found, left = [], RING_BYTES
        slots = [slot for slot in _SLOT.iter_unpack(self._page[:_INDEX_BYTES]) if slot[0] > 0]
        for at_s, rows, at, length, checksum in sorted(slots, reverse=True):
            if rows <= ROWS_MAX and length <= min(left, RECORD_BYTES_MAX):
                content, left = self._page[at : at + length], left - length
                if zlib.crc32(content) == checksum:
                    found.append(Record(at_s, rows, content))
        return found

    def close(self) -> None:
        self._page.close()
