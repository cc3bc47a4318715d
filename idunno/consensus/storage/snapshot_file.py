# The snapshot file: a header that specifies what it covers, then the state machine's opaque bytes.
#
# Rule 1: a new snapshot is written to another file and synced, and then one rename puts it in the
#         old one's place. So there is always the old one or the new one.
# Rule 2: every piece carries a checksum over itself and all before it. A file without its end mark
#         is not a snapshot.
# Rule 3: a snapshot that comes from the leader is the leader's file, byte for byte, in order. It is
#         checked as a whole before it counts.
#
# Layout, little-endian: magic, format (u16), zero (u16), length of the head (u32), head
# (MessagePack), CRC-32 of all that; then pieces: length (u32, 1 to PIECE_BYTES), CRC-32 (u32),
# bytes; then 0 (u32), CRC-32 (u32) of the count of bytes (u64).
from __future__ import annotations

import contextlib
import struct
import zlib
from collections.abc import AsyncIterator
from typing import Final

import msgspec

from idunno.base.disk import Disk, File
from idunno.base.errors import Corrupt, Incompatible, NotFound
from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core.voters import VOTERS_MAX
from idunno.consensus.storage.log_records import REJOIN

PATH: Final = "log/snapshot"
NEW_PATH: Final = "log/snapshot.new"
PART_PATH: Final = "log/snapshot.part"
MAGIC: Final = b"idunnoSN"
FORMAT: Final = 1
PIECE_BYTES: Final = 256 * 1024
HEAD_BYTES_MAX: Final = 4096
BYTES_MAX: Final = 64 * 1024**3
"""The most that a leader may announce: a cluster of a hundred million files."""

_BEGIN: Final = struct.Struct("<8sHHI")
_CRC: Final = struct.Struct("<I")
_PIECE: Final = struct.Struct("<II")
_COUNT: Final = struct.Struct("<Q")


class Head(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The state machine after entry `index` of `term`, with the voters that the entry
    `voters_index` named (0: the first ones)."""

    index: Index
    term: Term
    voters: tuple[NodeId, ...]
    voters_index: Index


async def write(disk: Disk, path: str, head: Head, content: AsyncIterator[bytes]) -> int:
    """Write and sync a snapshot's file, over the one that is there, because that may hold its
    space. Returns its size. Raises DiskFailed, and what `content` raises."""
    file = await disk.open(path, create=True)
    try:
        packed = msgspec.msgpack.encode(head)
        begin = _BEGIN.pack(MAGIC, FORMAT, 0, len(packed)) + packed
        checksum, at, total = zlib.crc32(begin), 0, 0
        await file.write(0, [begin, _CRC.pack(checksum)])
        at = len(begin) + _CRC.size
        async for piece in _even(content):
            checksum = zlib.crc32(piece, checksum)
            await file.write(at, [_PIECE.pack(len(piece), checksum), piece])
            at += _PIECE.size + len(piece)
            total += len(piece)
        end = _PIECE.pack(0, zlib.crc32(_COUNT.pack(total), checksum))
        await file.write(at, [end])
        await file.truncate(at + len(end))
        await file.sync()
        return at + len(end)
    finally:
        await file.close()


async def _even(content: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """The same bytes in pieces of PIECE_BYTES."""
    waiting = bytearray()
    async for part in content:
        waiting += part
        while len(waiting) >= PIECE_BYTES:
            yield bytes(waiting[:PIECE_BYTES])
            del waiting[:PIECE_BYTES]
    if waiting:
        yield bytes(waiting)


async def replace(disk: Disk, path: str) -> None:
    """Make `path`, which is synced, the snapshot."""
    await disk.rename(path, PATH)
    await disk.sync_directory("log")


class Reader:
    """A snapshot's file, open: `head`, then `content()`."""

    def __init__(self, file: File, path: str, head: Head, size: int, at: int, checksum: int) -> None:
        self.head, self.size = head, size
        self._file, self._path, self._at, self._checksum = file, path, at, checksum

    @classmethod
    async def open(cls, disk: Disk, path: str) -> Reader:
        """Raises NotFound, Corrupt, Incompatible, DiskFailed."""
        file = await disk.open(path)
        try:
            size = await file.size()
            data = await file.read(0, _BEGIN.size + HEAD_BYTES_MAX + _CRC.size)
            head, at, checksum = decode_head(data, path)
        except BaseException:
            await file.close()
            raise
        return cls(file, path, head, size, at, checksum)

    async def content(self) -> AsyncIterator[bytes]:
        """Pieces of at most PIECE_BYTES. Raises Corrupt. Only the end of the iteration says that
        everything was as it was written."""
        at, checksum, total = self._at, self._checksum, 0
        while True:
            head = await self._file.read(at, _PIECE.size)
            length, wanted = _PIECE.unpack(head) if len(head) == _PIECE.size else (PIECE_BYTES + 1, 0)
            if length > PIECE_BYTES:
                raise Corrupt(f"{self._path} is damaged at offset {at}; {REJOIN}")
            at += _PIECE.size
            if length == 0:
                if zlib.crc32(_COUNT.pack(total), checksum) != wanted or at != self.size:
                    raise Corrupt(f"{self._path} does not end as it was written, at offset {at}; {REJOIN}")
                return
            piece = await self._file.read(at, length)
            checksum = zlib.crc32(piece, checksum)
            if len(piece) != length or checksum != wanted:
                raise Corrupt(f"{self._path} is damaged at offset {at}; {REJOIN}")
            at += length
            total += length
            yield piece

    async def read(self, offset: int, length: int) -> bytes:
        """Bytes of the file itself, to be sent."""
        return await self._file.read(offset, length)

    async def close(self) -> None:
        await self._file.close()


def decode_head(data: bytes, path: str) -> tuple[Head, int, int]:
    """(head, its end, its checksum). Raises Corrupt, Incompatible."""
    if len(data) < _BEGIN.size or data[: len(MAGIC)] != MAGIC:
        raise Corrupt(f"{path} is not a snapshot; {REJOIN}")
    _, format_, _, length = _BEGIN.unpack_from(data)
    if format_ != FORMAT:
        raise Incompatible(f"{path} has format {format_}, but this version of idunno reads {FORMAT}: use a newer one")
    end = _BEGIN.size + length
    if length > HEAD_BYTES_MAX or end + _CRC.size > len(data):
        raise Corrupt(f"{path} has a damaged header; {REJOIN}")
    checksum = zlib.crc32(data[:end])
    if _CRC.unpack_from(data, end)[0] != checksum:
        raise Corrupt(f"{path} has a damaged header; {REJOIN}")
    try:
        head = msgspec.msgpack.decode(data[_BEGIN.size : end], type=Head)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"{path} has a header that this version does not know ({error}); {REJOIN}") from error
    if head.index < 1 or head.term < 1 or len(head.voters) > VOTERS_MAX or head.voters_index > head.index:
        raise Corrupt(f"{path} is of entry {head.index}, term {head.term}, {len(head.voters)} voters; {REJOIN}")
    return head, end + _CRC.size, checksum


async def clear(disk: Disk, path: str) -> None:
    """Remove what an interrupted attempt may have left. Raises DiskFailed."""
    with contextlib.suppress(NotFound):
        await disk.remove(path)
