"""Makes one open file equal to another, whatever it has held, with as few writes as possible."""

from __future__ import annotations

import ctypes
import fcntl
import os
from collections.abc import Iterator
from typing import Final

from idunno.sandbox.volumes.trees import next_extent

BLOCK_BYTES: Final = 64 * 1024
"""The unit of comparing and writing. Two of them stay in the CPU's cache."""
_FICLONE: Final = 0x40049409
_PUNCH_HOLE: Final = 0x03  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
_LIBC: Final = ctypes.CDLL(None)


def clone(source: int, target: int) -> bool:
    """Make a reflink. Returns whether the file system could. The target must not be longer."""
    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:  # file systems refuse with many codes, and `patch` reports a failing disk
        return False
    return True


def patch(source: int, target: int, size: int) -> bool:
    """Write what differs between two files of this size. Returns whether anything did.
    Raises OSError."""
    has_changed = False
    for span, has_data in _spans(source, range(size)):
        for part, had_data in _spans(target, span):
            if had_data and not has_data and _punch_hole(target, part):
                has_changed = True
            elif had_data or has_data:
                has_changed |= _write_blocks(source, target, part, compare=had_data)
    return has_changed


def _spans(file: int, within: range) -> Iterator[tuple[range, bool]]:
    """Its holes and its runs of data, each with whether it is data."""
    offset, end = within.start, within.stop
    while offset < end:
        data_start, data_end = next_extent(file, offset) or (end, end)
        is_data = data_start == offset
        span = range(offset, min(end, data_end if is_data else data_start))
        yield span, is_data
        offset = span.stop


def _punch_hole(file: int, span: range) -> bool:
    """Returns whether the file system could."""
    return not _LIBC.fallocate(file, _PUNCH_HOLE, ctypes.c_int64(span.start), ctypes.c_int64(len(span)))


def _write_blocks(source: int, target: int, span: range, *, compare: bool) -> bool:
    """Returns whether it wrote any."""
    has_written = False
    for offset in span[::BLOCK_BYTES]:
        data = os.pread(source, min(BLOCK_BYTES, span.stop - offset), offset)
        if not compare or data != os.pread(target, len(data), offset):
            has_written, written = True, 0
            while written < len(data):
                written += os.pwrite(target, data[written:], offset + written)
    return has_written
