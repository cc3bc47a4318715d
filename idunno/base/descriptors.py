# Complete reads and writes at an offset of a file descriptor, through
# the page cache or past it.
#
# Rule 1: `read` and `write` go on after a short step, until everything is done or the file ends.
# Rule 2: past the cache (open(2), O_DIRECT) memory, offset and length must be multiples of
#         ALIGN_BYTES. Bytes that are not aligned are copied through an aligned room, of which each
#         thread has one. If an offset or an end does not fit, or the file system refuses, the file
#         goes through the cache from there on. The system keeps both ways to one file coherent.
# Why: a block is written once and read seldom. Through the cache each byte costs a copy into fresh
#      pages. These push out what the machine's own work has there, and the sync at the end waits
#      for all of them at once.
from __future__ import annotations

import contextlib
import errno
import fcntl
import mmap
import os
import struct
import sys
import threading
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

from idunno.base.buffers import is_room, room
from idunno.base.disk import Also, Buffer

BUFFERS_MAX: Final = 512
"""How many buffers a single pwritev gets. Linux allows 1,024 (IOV_MAX)."""
ALIGN_BYTES: Final = 4096
"""Enough for every disk sold: their sectors have 512 or 4,096 bytes."""
STEP_BYTES: Final = 2 * 1024 * 1024
"""How much one call moves past the cache, and how much memory each thread's room takes. Blocks are
written in steps of this size."""
O_DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)
_LONG_BYTES: Final = struct.calcsize("l")
FS_IOC_GETFLAGS: Final = 2 << 30 | _LONG_BYTES << 16 | ord("f") << 8 | 1
FS_IOC_SETFLAGS: Final = 1 << 30 | _LONG_BYTES << 16 | ord("f") << 8 | 2
"""These are the numbers of linux/fs.h on the processors that most machines have. Others refuse
them."""
FS_NOCOW_FL: Final = 0x0080_0000


def read(descriptor: int, offset: int, length: int) -> bytes:
    """Up to `length` bytes from `offset`; fewer only at the end of the file. Raises OSError."""
    data = os.pread(descriptor, length, offset)
    if len(data) == length or not data:
        return data
    parts = [data]
    got = len(data)
    while got < length and (more := os.pread(descriptor, length - got, offset + got)):
        parts.append(more)
        got += len(more)
    return b"".join(parts)


def write(descriptor: int, offset: int, data: Sequence[Buffer], also: Also | None = None) -> None:
    """Write all buffers, one after another. They are first given to `also`. Raises OSError."""
    if also is not None:
        also(data)
    views = [memoryview(part).cast("B") for part in data if len(part)]
    while views:
        written = os.pwritev(descriptor, views[:BUFFERS_MAX], offset)
        offset += written
        _take(views, written)  # a short write ends inside a buffer, when the disk is nearly full


class _Room(threading.local):
    """Each thread's memory for steps past the cache. A mapping begins at a page."""

    def __init__(self) -> None:
        self.view = memoryview(mmap.mmap(-1, STEP_BYTES, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))


_room = _Room()


def set_direct(descriptor: int) -> None:
    """Go past the cache from now on, if the file system supports that."""
    if O_DIRECT:
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETFL, fcntl.fcntl(descriptor, fcntl.F_GETFL) | O_DIRECT)


def overwrite_in_place(descriptor: int) -> None:
    """Have the file system write over the content of this file, which is still empty, where it
    lies. btrfs otherwise takes new space for that, which a full disk does not have, however much
    was reserved. Other file systems refuse the flag, and most of them do not need it."""
    with contextlib.suppress(OSError):
        flags = bytearray(_LONG_BYTES)
        fcntl.ioctl(descriptor, FS_IOC_GETFLAGS, flags)
        wanted = int.from_bytes(flags[:4], sys.byteorder) | FS_NOCOW_FL
        fcntl.ioctl(descriptor, FS_IOC_SETFLAGS, struct.pack("l", wanted))


def is_direct(descriptor: int) -> bool:
    return bool(O_DIRECT and fcntl.fcntl(descriptor, fcntl.F_GETFL) & O_DIRECT)


def read_direct(descriptor: int, offset: int, length: int) -> bytes:
    """Like `read`, but past the cache if the file was opened that way."""
    parts: list[bytes] = []
    end = offset + length
    while offset < end:
        skip = offset % ALIGN_BYTES
        wanted = min(STEP_BYTES, -(-(skip + end - offset) // ALIGN_BYTES) * ALIGN_BYTES)
        try:
            got = os.preadv(descriptor, [_room.view[:wanted]], offset - skip)
        except OSError as error:
            if error.errno != errno.EINVAL or not is_direct(descriptor):
                raise
            _through_the_cache(descriptor)
            continue
        piece = bytes(_room.view[skip : min(got, skip + end - offset)])
        parts.append(piece)
        offset += len(piece)
        if got < wanted:  # the end of the file: only there can a read be short
            break
    return parts[0] if len(parts) == 1 else b"".join(parts)


def read_view(descriptor: int, offset: int, length: int) -> memoryview:
    """Like `read_direct`, but into memory that is lent again when no view of it is left, and
    without a copy where that is possible."""
    view = room(0 if offset % ALIGN_BYTES else -(-length // ALIGN_BYTES) * ALIGN_BYTES)
    if not _lies_well(view):
        return memoryview(read_direct(descriptor, offset, length))
    try:
        got = min(length, os.preadv(descriptor, [view], offset))
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        got = 0
    if got < length:  # the end of the file, perhaps
        return memoryview(bytes(view[:got]) + read_direct(descriptor, offset + got, length - got))
    return view[:length].toreadonly()


def write_direct(descriptor: int, offset: int, data: Sequence[Buffer], also: Also | None = None) -> None:
    """Like `write`, but past the cache, as far as the file was opened that way and offset and
    length allow it."""
    views = [memoryview(part).cast("B") for part in data if len(part)]
    if offset % ALIGN_BYTES == 0 and all(map(_lies_well, views)) and is_direct(descriptor):
        if also is not None:
            also(views)
            also = None
        offset += _write_in_place(descriptor, offset, views)
    while views and offset % ALIGN_BYTES == 0 and is_direct(descriptor):
        filled = _fill(_room.view, views)
        whole = filled - filled % ALIGN_BYTES
        # `also` is called here, where the bytes lie in one piece, because each call releases the
        # interpreter and asks for it again.
        if also is not None:
            also([_room.view[:filled]])
        try:
            written = os.pwrite(descriptor, _room.view[:whole], offset) if whole else 0
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            written = 0
        if written < filled:
            _through_the_cache(descriptor)
            write(descriptor, offset + written, [_room.view[written:filled]])
        offset += filled
    if views:
        if is_direct(descriptor):
            _through_the_cache(descriptor)
        write(descriptor, offset, views, also)


def _lies_well(view: memoryview) -> bool:
    """Whether the view may be written past the cache from where it lies. Most likely it begins at a
    page and has whole pages."""
    return (is_room(view) or isinstance(view.obj, mmap.mmap)) and len(view) % ALIGN_BYTES == 0


def _write_in_place(descriptor: int, offset: int, views: list[memoryview]) -> int:
    """Returns how many bytes of `views` the system has taken from where they lie, perhaps none.
    They are then gone from `views`."""
    try:
        written = os.pwritev(descriptor, views[:BUFFERS_MAX], offset) if views else 0
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        return 0
    _take(views, written)
    return written


def _take(views: list[memoryview], count: int) -> None:
    """Remove the first `count` bytes of `views`."""
    whole = 0
    while count and count >= len(views[whole]):
        count -= len(views[whole])
        whole += 1
    del views[:whole]
    if count:
        views[0] = views[0][count:]


def _fill(into: memoryview, views: list[memoryview]) -> int:
    """Move bytes from the front of `views` into `into`. Returns how many."""
    filled = 0
    while views and filled < len(into):
        first = views[0]
        taken = min(len(first), len(into) - filled)
        into[filled : filled + taken] = first[:taken]
        filled += taken
        if taken < len(first):
            views[0] = first[taken:]
        else:
            del views[0]
    return filled


def _through_the_cache(descriptor: int) -> None:
    fcntl.fcntl(descriptor, fcntl.F_SETFL, fcntl.fcntl(descriptor, fcntl.F_GETFL) & ~O_DIRECT)


_WRITE: Final = 2  # SYNC_FILE_RANGE_WRITE of linux/fs.h: start, wait for nothing


@cache
def _find() -> Callable[[int, int, int, int], int] | None:
    # This is not imported at the top: a node that starts writes no block yet, and the others wait
    # for it.
    import ctypes

    try:
        function = ctypes.CDLL(None).sync_file_range
    except (OSError, AttributeError):  # not Linux
        return None
    function.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint]
    return function


def start_writing(descriptor: int, offset: int, length: int) -> None:
    """Begin to write those bytes of the file to the device. May wait a little while the device's
    queue is full."""
    if (sync_file_range := _find()) is not None:
        sync_file_range(descriptor, offset, length, _WRITE)
