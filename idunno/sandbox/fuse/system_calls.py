"""The system calls on files that `os` lacks, at least in the portable builds of Python.
Each raises OSError."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from struct import Struct
from typing import Final

NOW: Final = 0, (1 << 30) - 1
UNCHANGED: Final = 0, (1 << 30) - 2
"""Times for `set_times`."""

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_GETDENTS64, _RENAMEAT2, _PREADV2 = (217, 316, 327) if os.uname().machine == "x86_64" else (61, 276, 286)
_NO_WAIT: Final = 8
_CURRENT_FOLDER: Final = -100
_DIRENT: Final = Struct("=QqHB")


def rename(old_folder: int, old: str, new_folder: int, new: str, flags: int) -> None:
    _check(_LIBC.syscall(_RENAMEAT2, old_folder, os.fsencode(old), new_folder, os.fsencode(new), flags))


def allocate(descriptor: int, mode: int, offset: int, size: int) -> None:
    _check(_LIBC.fallocate(descriptor, mode, ctypes.c_int64(offset), ctypes.c_int64(size)))


def read_cached(descriptor: int, into: memoryview, offset: int) -> int:
    """Read only what is in memory. It fails with EAGAIN if the first byte is not."""
    vector = (ctypes.c_size_t * 2)(ctypes.addressof(ctypes.c_char.from_buffer(into)), len(into))
    one, zero = ctypes.c_long(1), ctypes.c_long(0)
    return _check(_LIBC.syscall(_PREADV2, descriptor, vector, one, ctypes.c_long(offset), zero, _NO_WAIT))


def set_times(path: str, accessed: tuple[int, int], modified: tuple[int, int]) -> None:
    """Each time has seconds and nanoseconds."""
    _check(_LIBC.utimensat(_CURRENT_FOLDER, os.fsencode(path), (ctypes.c_int64 * 4)(*accessed, *modified), 0))


def list_from(folder: int, offset: int, bytes_max: int) -> Iterator[tuple[bytes, int, int, int]]:
    """The next names in a folder, each with its inode, its d_type and the offset after it."""
    os.lseek(folder, offset, os.SEEK_SET)
    buffer = ctypes.create_string_buffer(bytes_max)
    end = _check(_LIBC.syscall(_GETDENTS64, folder, buffer, ctypes.c_size_t(bytes_max)))
    records, at = buffer.raw, 0
    while at < end:
        inode, next_offset, length, kind = _DIRENT.unpack_from(records, at)
        name_at = at + _DIRENT.size
        yield records[name_at : records.index(0, name_at)], inode, kind, next_offset
        at += length


def _check(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
