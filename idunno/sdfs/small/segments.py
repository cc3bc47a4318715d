# The format of segments of small contents, and the search for good records in a damaged one.
#
# Rule 1: a record counts when its checksum is right, whatever comes before it. After damage the
#         next good record is searched for.
# Rule 2: the search ends after RESYNC_BYTES, enough for a damaged sector or page. Nothing is found
#         after more damage, or after a torn end.
# Rule 3: an unreadable place costs the page that it lies in. As long as nothing can be read the
#         step doubles. So a segment that is all unreadable costs 30 reads, which may take seconds
#         each, and no more good bytes are skipped than bad ones lay before them.
#
# Layout: small/<number>.seg, each SEGMENT_MAGIC, then records: content length (u16), CRC-32 of the
# rest (u32), BLAKE3 of the content (32 bytes), content; big-endian.
from __future__ import annotations

import contextlib
import logging
import struct
import zlib
from collections.abc import AsyncGenerator
from functools import partial
from typing import Final, NamedTuple

from idunno.base.disk import Buffer, Disk, File
from idunno.base.errors import DiskFailed
from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX
from idunno.sdfs.core.block_id import Offload

log = logging.getLogger("idunno.sdfs")

SEGMENT_MAGIC: Final = b"IDSMALL1"
CHUNK_BYTES: Final = 1024 * 1024
"""Read at once. To scan a segment takes no more memory than this."""
PAGE_BYTES: Final = 4 * 1024
"""The least that the system and the disk read: one bad sector makes so much unreadable."""
RESYNC_BYTES: Final = 16 * 1024
"""If a page of 4 KiB is lost, and the record that begins in it, a good one follows within 8.2 KiB.
Trying each byte takes 5 ms."""

_HEAD: Final = struct.Struct(">HI32s")
HEAD_BYTES: Final = _HEAD.size


class Record(NamedTuple):
    key: bytes
    """The content's BLAKE3."""
    offset: int
    """Of the content."""
    length: int


class Parsed(NamedTuple):
    records: list[Record]
    used: int
    """Where the next record begins; 0 when nothing good was found."""
    damaged: bool
    """Whether damage was skipped, with good records after it."""


def path_of(segment: int) -> str:
    return f"small/{segment:010}.seg"


def head_of(block: BlockId, content: Buffer) -> bytes:
    key = bytes.fromhex(block)
    return _HEAD.pack(len(content), zlib.crc32(content, zlib.crc32(key)), key)


class Walk:
    """The good records of one segment of `size` bytes, a chunk at a time."""

    def __init__(self, disk: Disk, path: str, size: int, offload: Offload, *, direct: bool = False) -> None:
        """`direct`: read from the disk itself, whatever the system has in memory."""
        self._disk, self._path, self._size, self._offload, self._direct = disk, path, size, offload, direct
        self.whole = False
        """After the last chunk: whether the segment has only good records, to its very end."""
        self.gaps = False
        """Whether something is bad or unreadable, other than its end."""
        self.readable = True
        self.opened = False
        self._step = PAGE_BYTES  # how far to go on after the next unreadable page

    async def chunks(self) -> AsyncGenerator[tuple[int, bytes, list[Record]]]:
        """Yields (where the chunk begins, its bytes, its records with offsets in the chunk). Raises
        NotFound."""
        try:
            file = await self._disk.open(self._path, direct=self._direct)
        except DiskFailed as error:
            self._unreadable(0, error)
            return
        self.opened = True
        try:
            whole, offset = self._size > 0, 0
            while offset < self._size:
                data, behind = await self._read(file, offset)
                begin = 0
                if offset == 0:
                    begin = len(SEGMENT_MAGIC)
                    whole = data[:begin] == SEGMENT_MAGIC
                last = behind > 0 or offset + len(data) >= self._size
                parsed = await self._offload(partial(parse, data, begin, last))
                self.gaps = self.gaps or parsed.damaged
                yield offset, data, parsed.records
                if parsed.used == 0 and not behind:
                    break
                offset = behind or offset + parsed.used
            self.whole = whole and not self.gaps and offset == self._size
        finally:
            await file.close()

    async def _read(self, file: File, offset: int) -> tuple[bytes, int]:
        """Return (a chunk, 0), or (the bytes before an unreadable page, where to go on after
        it)."""
        end = min(offset + CHUNK_BYTES, self._size)  # more may be written after `size`
        with contextlib.suppress(DiskFailed):  # reading page by page finds the bad one
            data = await file.read(offset, end - offset)
            self._step = PAGE_BYTES
            return data, 0
        pages: list[bytes] = []
        at = offset
        while at < end:
            page = at - at % PAGE_BYTES
            try:
                pages.append(await file.read(at, min(page + PAGE_BYTES, end) - at))
            except DiskFailed as error:
                self._unreadable(at, error)
                behind, self._step = page + self._step, 2 * self._step
                return b"".join(pages), behind
            at = page + PAGE_BYTES
            self._step = PAGE_BYTES
        return b"".join(pages), 0

    def _unreadable(self, offset: int, error: DiskFailed) -> None:
        self.readable, self.gaps = False, True
        log.error("small contents unreadable", extra={"path": self._path, "offset": offset, "error": str(error)})


def parse(data: bytes, begin: int, last: bool) -> Parsed:
    """The good records in `data` from `begin` on. `last`: no more data follows."""
    records: list[Record] = []
    at, damaged = begin, False
    while at < len(data):
        found = _record(data, at)
        if found is None and not last and at + HEAD_BYTES + SMALL_BYTES_MAX > len(data) and at > begin:
            break  # it may go on in the next chunk, which begins with it
        if found is None:
            found = _next_record(data, at)
            if found is None:
                if last or at == begin:
                    return Parsed(records, 0, damaged)
                break  # perhaps one is found with the bytes of the next chunk
            damaged = True
        records.append(found)
        at = found.offset + found.length
    return Parsed(records, at, damaged)


def _record(data: bytes, at: int) -> Record | None:
    """The good record whose head is at `at`."""
    if at + HEAD_BYTES > len(data):
        return None
    length, checksum, key = _HEAD.unpack_from(data, at)
    content_at = at + HEAD_BYTES
    if not 1 <= length <= SMALL_BYTES_MAX or content_at + length > len(data):
        return None
    if zlib.crc32(memoryview(data)[content_at : content_at + length], zlib.crc32(key)) != checksum:
        return None
    return Record(key, content_at, length)


def _next_record(data: bytes, damaged: int) -> Record | None:
    """The next good record after a head that is damaged, or whose content is."""
    if damaged + 2 <= len(data):  # where it is if the length is right
        length = data[damaged] << 8 | data[damaged + 1]
        if found := _record(data, damaged + HEAD_BYTES + length):
            return found
    for at in range(damaged + 1, min(len(data) - HEAD_BYTES, damaged + RESYNC_BYTES)):
        if data[at] <= SMALL_BYTES_MAX >> 8 and (found := _record(data, at)):
            return found
    return None
