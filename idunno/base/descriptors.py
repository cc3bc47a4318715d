# Complete reads and writes at an offset of a file descriptor, buffered or with direct I/O.
#
# Rule 1: `read` and `write` go on after a short step, until everything is done or the file ends.
# Rule 2: for direct I/O (open(2), O_DIRECT), memory, offset and length must be multiples of
# ALIGN_BYTES. Unaligned bytes are copied through an aligned buffer, of which each thread has one.
# If an offset or an end is unaligned, or the file system refuses, the file uses the page cache from
# then on. The kernel keeps both modes coherent.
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
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Final

from idunno.base.buffers import borrow, is_pooled
from idunno.base.disk import Also, Buffer

BUFFERS_MAX: Final = 512
"""How many buffers a single pwritev gets. Linux allows 1,024 (IOV_MAX)."""
ALIGN_BYTES: Final = 4096
"""Enough for every disk sold: their sectors have 512 or 4,096 bytes."""
STEP_BYTES: Final = 2 * 1024 * 1024
"""The size of one direct I/O call, and of each thread's buffer. Blocks are written in such
steps."""
O_DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)
_LONG_BYTES: Final = struct.calcsize("l")
FS_IOC_GETFLAGS: Final = 2 << 30 | _LONG_BYTES << 16 | ord("f") << 8 | 1
FS_IOC_SETFLAGS: Final = 1 << 30 | _LONG_BYTES << 16 | ord("f") << 8 | 2
"""The values from linux/fs.h on common CPU architectures. Others refuse them."""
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


class _ThreadBuffer(threading.local):
    """Each thread's buffer for direct I/O. A mapping is page-aligned."""

    def __init__(self) -> None:
        self.view = memoryview(mmap.mmap(-1, STEP_BYTES, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))


_buffer = _ThreadBuffer()


def set_direct(descriptor: int) -> None:
    """Use direct I/O from now on, if the file system supports that."""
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
    """Like `read`, but with direct I/O if the file was opened that way."""
    parts: list[bytes] = []
    end = offset + length
    while offset < end:
        skip = offset % ALIGN_BYTES
        wanted = min(STEP_BYTES, -(-(skip + end - offset) // ALIGN_BYTES) * ALIGN_BYTES)
        try:
            got = os.preadv(descriptor, [_buffer.view[:wanted]], offset - skip)
        except OSError as error:
            if error.errno != errno.EINVAL or not is_direct(descriptor):
                raise
            _unset_direct(descriptor)
            continue
        piece = bytes(_buffer.view[skip : min(got, skip + end - offset)])
        parts.append(piece)
        offset += len(piece)
        if got < wanted:  # the end of the file: only there can a read be short
            break
    return parts[0] if len(parts) == 1 else b"".join(parts)


def read_view(descriptor: int, offset: int, length: int) -> memoryview:
    """Like `read_direct`, but into memory that is lent again when no view of it is left, and
    without a copy where that is possible."""
    view = borrow(0 if offset % ALIGN_BYTES else -(-length // ALIGN_BYTES) * ALIGN_BYTES)
    if not _is_aligned(view):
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
    """Like `write`, but with direct I/O, if the file was opened that way and offset and length
    allow it."""
    views = [memoryview(part).cast("B") for part in data if len(part)]
    if offset % ALIGN_BYTES == 0 and all(map(_is_aligned, views)) and is_direct(descriptor):
        if also is not None:
            also(views)
            also = None
        offset += _write_in_place(descriptor, offset, views)
    while views and offset % ALIGN_BYTES == 0 and is_direct(descriptor):
        filled = _fill(_buffer.view, views)
        whole = filled - filled % ALIGN_BYTES
        # `also` is called here, where the bytes lie in one piece, because each call releases the
        # GIL and acquires it again.
        if also is not None:
            also([_buffer.view[:filled]])
        try:
            written = os.pwrite(descriptor, _buffer.view[:whole], offset) if whole else 0
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            written = 0
        if written < filled:
            _unset_direct(descriptor)
            write(descriptor, offset + written, [_buffer.view[written:filled]])
        offset += filled
    if views:
        if is_direct(descriptor):
            _unset_direct(descriptor)
        write(descriptor, offset, views, also)


def _is_aligned(view: memoryview) -> bool:
    """Whether direct I/O can use the view without a copy: it is most likely page-aligned and has
    whole pages."""
    return (is_pooled(view) or isinstance(view.obj, mmap.mmap)) and len(view) % ALIGN_BYTES == 0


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
        _take(views, taken)
    return filled


def _unset_direct(descriptor: int) -> None:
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


@contextlib.contextmanager
def closing_descriptor(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def try_lock(descriptor: int) -> bool:
    """Take the exclusive lock of a file or folder, unless another holds it. Raises OSError."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def sync_directory(full: str) -> None:
    """Make the names in a directory durable."""
    with closing_descriptor(os.open(full, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as descriptor:
        os.fsync(descriptor)


def sync_file_system(directory: str) -> None:
    """Make all that is written on the directory's disk durable, on Linux. A sync of each of ten
    thousand files would take minutes."""
    import ctypes

    with closing_descriptor(os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as descriptor:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def read_kernel_file(path: str) -> bytes:
    """A small file of /proc or /sys, without the cost of a file object. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        content = piece = os.read(descriptor, mmap.PAGESIZE)
        while len(piece) == mmap.PAGESIZE:
            piece = os.read(descriptor, mmap.PAGESIZE)
            content += piece
        return content
    finally:
        os.close(descriptor)
