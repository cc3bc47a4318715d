"""A digest that tells whether a file's content has changed.

That of a SQLite database covers its pages as a reader sees them, wherever they lie, so a checkpoint
does not change it. The format is that of https://www.sqlite.org/fileformat2.html. SQLite itself
must not open the file, since it would write, and since an app can craft the file.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import stat
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Final

PIECE_BYTES: Final = 1 << 20
"""A multiple of every size of a page."""
COMPARED_BYTES_MAX: Final = 64 * 1024**2
"""A larger file counts as changed once it is written."""
DATABASE_BYTES_MAX: Final = 2 * 1024**3
"""Likewise for a SQLite database, which readers write too."""
REMEMBERED_MAX: Final = 64
RECENT_NS: Final = 2 * 10**9
"""A file that has changed within this time can change again without new times."""
_remembered: Final[dict[tuple[int, ...], str]] = {}
_SQLITE: Final = b"SQLite format 3\0"
_HEADER_BYTES: Final = 100
_BOOKKEEPING: Final = ((18, 20), (24, 32), (92, 100))
"""In the header: the journal mode, the counter of changes, the size and the writer's version."""
_TABLE_OF_OPENINGS: Final = re.compile(rb"tableacquire_writeacquire_write([\x02-\x7f])CREATE TABLE acquire_write")
"""In Chroma's schema, with its first page. Each client adds a row, also one that only reads."""
_PAGE_SIZES: Final = {**{1 << bits: 1 << bits for bits in range(9, 16)}, 1: 1 << 16}
_WAL_HEADER: Final = struct.Struct(">I4xI4x8s8x")
"""The magic number, the size of a page, and the salt."""
_WAL_MAGIC: Final = (0x377F0682, 0x377F0683)
_FRAME_HEADER: Final = struct.Struct(">II8s8x")
"""The page's number, the database's pages if the frame ends a commit, and the salt."""


def content_digest(folder: int, name: str) -> str:
    """For a regular file in the folder with this descriptor. A process that has the file open must
    not call this, since it would lose its locks. Raises OSError."""
    with ExitStack() as opened:
        file = _open(folder, name, opened)
        header = os.pread(file, _HEADER_BYTES, 0)
        page_bytes = _PAGE_SIZES.get(int.from_bytes(header[16:18])) if header.startswith(_SQLITE) else None
        return _database_digest(file, _open_wal(folder, name, opened), page_bytes) if page_bytes else _of(_pieces(file))


def is_sqlite(folder: int, name: str) -> bool:
    with suppress(OSError), ExitStack() as opened:
        return os.pread(_open(folder, name, opened), len(_SQLITE), 0) == _SQLITE
    return False


def are_equal(folder: int, other_folder: int, name: str, size: int) -> bool:
    """Whether the regular files with this name begin with the same `size` bytes. Raises OSError."""
    with ExitStack() as opened:
        one, other = _open(folder, name, opened), _open(other_folder, name, opened)
        return all(
            os.pread(one, PIECE_BYTES, at) == os.pread(other, PIECE_BYTES, at) for at in range(0, size, PIECE_BYTES)
        )


def _database_digest(file: int, wal: int | None, page_bytes: int) -> str:
    """It is remembered, since a database that is only queried is checked again and again."""
    statuses = [os.fstat(one) for one in (file, wal) if one is not None]
    key = tuple(number for one in statuses for number in (one.st_dev, one.st_ino, one.st_size, one.st_ctime_ns))
    is_at_rest = all(one.st_ctime_ns < time.time_ns() - RECENT_NS for one in statuses)
    digest = _remembered.get(key) or _of(_database_pieces(file, wal, page_bytes))
    if is_at_rest:
        if len(_remembered) >= REMEMBERED_MAX:
            _remembered.clear()
        _remembered[key] = digest
    return digest


def _of(pieces: Iterator[bytes | bytearray]) -> str:
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
    return digest.hexdigest()


def _open(folder: int, name: str, opened: ExitStack) -> int:
    file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY, dir_fd=folder)
    opened.callback(os.close, file)
    if not stat.S_ISREG(os.fstat(file).st_mode):
        raise OSError(errno.EINVAL, "Not a regular file", name)
    return file


def _open_wal(folder: int, database: str, opened: ExitStack) -> int | None:
    try:
        return _open(folder, f"{database}-wal", opened)
    except FileNotFoundError:
        return None


def _pieces(file: int) -> Iterator[bytes | bytearray]:
    """Up to the size at the start, so that an app that appends cannot prolong this."""
    for offset in range(0, os.fstat(file).st_size, PIECE_BYTES):
        yield os.pread(file, PIECE_BYTES, offset)


def _database_pieces(file: int, wal: int | None, page_bytes: int) -> Iterator[bytes | bytearray]:
    offsets, pages = ({}, 0) if wal is None else _committed(wal, page_bytes)
    stored_bytes = os.fstat(file).st_size
    # The second bound holds for every real database, and spares the work on a forged size.
    size = min(pages * page_bytes, stored_bytes + (len(offsets) + 1) * page_bytes) if pages else stored_bytes
    for start in range(0, size, PIECE_BYTES):
        length = min(PIECE_BYTES, size - start)
        piece = bytearray(os.pread(file, length, start).ljust(length, b"\0"))
        if wal is not None:
            for at in range(0, length, page_bytes):
                if offset := offsets.get((start + at) // page_bytes + 1):
                    piece[at : at + page_bytes] = os.pread(wal, page_bytes, offset)
        if start == 0:
            _clear_bookkeeping(piece, page_bytes)
        yield piece


def _clear_bookkeeping(start: bytearray, page_bytes: int) -> None:
    spans = list(_BOOKKEEPING)
    if found := _TABLE_OF_OPENINGS.search(start):
        page = ord(found[1])
        spans.append(((page - 1) * page_bytes, page * page_bytes))
    for first, end in spans:
        start[first:end] = bytes(end - first)


def _committed(wal: int, page_bytes: int) -> tuple[dict[int, int], int]:
    """The offset of the newest committed content of each page in the log, and the database's pages
    after the last commit, or 0.

    Checksums take too long in Python, so a torn commit counts as a change."""
    header = os.pread(wal, _WAL_HEADER.size, 0).ljust(_WAL_HEADER.size, b"\0")
    magic, logged_page_bytes, salt = _WAL_HEADER.unpack(header)
    if magic not in _WAL_MAGIC or logged_page_bytes != page_bytes:
        return {}, 0
    committed: dict[int, int] = {}
    pending: dict[int, int] = {}
    pages, frame_bytes = 0, _FRAME_HEADER.size + page_bytes
    for offset in range(_WAL_HEADER.size, os.fstat(wal).st_size - frame_bytes + 1, frame_bytes):
        frame = os.pread(wal, _FRAME_HEADER.size, offset).ljust(_FRAME_HEADER.size, b"\0")
        page, pages_after, frame_salt = _FRAME_HEADER.unpack(frame)
        if frame_salt != salt or not page:  # it is left from before the log's last reset
            break
        pending[page] = offset + _FRAME_HEADER.size
        if pages_after:
            committed |= pending
            pending, pages = {}, pages_after
    return committed, pages
