# A pool of reusable buffers for large pieces in transit between disk and network.
#
# Rule 1: a buffer is lent again only when no view of it is left. A transport may hold one, or a
# thread that writes to a disk.
# Rule 2: a process keeps at most BUFFERS_MAX. While all are lent, a piece gets memory of its own.
# Rule 3: memory that was not needed for a while is returned to the kernel (`release_idle`).
# Why: the kernel zeroes fresh memory before a piece overwrites it, and that memory is unaligned. A
#      pooled buffer is page-aligned, so direct I/O can write it without a copy (descriptors.py).
#      All buffers share one area of huge pages. A disk then gets a few long segments instead of
#      1,000 single pages, which take some disks twice as long.
from __future__ import annotations

import contextlib
import mmap
import os
import sys
import threading
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import ctypes

BUFFER_BYTES: Final = 512 * 1024 + mmap.PAGESIZE
"""The largest body of a frame (wire/calls.py) with the header in front of it."""
BUFFERS_MAX: Final = 40
"""20 MiB: enough for the frames that incoming blocks hold at most on a node (sdfs/store/blocks.py),
and for what is being sent and received."""
HUGE_BYTES: Final = 2 * 1024 * 1024
"""A huge page on most machines. Where huge pages are larger, or there are none, these are ordinary
pages."""


def huge(size: int) -> mmap.mmap:
    """New memory of this process alone, in huge pages if the system has them. It takes up memory
    only as it is used."""
    made = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if hasattr(mmap, "MADV_HUGEPAGE"):
        with contextlib.suppress(OSError):  # a system built without them
            made.madvise(mmap.MADV_HUGEPAGE)
    return made


class BufferPool:
    """All pooled buffers of a process. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._area: mmap.mmap | None = None
        self._kind: type[ctypes.Array[ctypes.c_ubyte]] | None = None
        self._made: list[ctypes.Array[ctypes.c_ubyte]] = []  # one after another in the area
        self._needed = 0  # how many were needed at once since the last call of `release_idle`

    def __len__(self) -> int:
        return len(self._made)

    def lend(self, size: int) -> memoryview:
        """Writable memory of `size` bytes, with any content."""
        if not BUFFER_BYTES // 2 < size <= BUFFER_BYTES:
            return memoryview(bytearray(size))
        with self._lock:
            # Take the first free one. Then few of them are in use, and their memory is warm.
            number = next(filter(self._is_free, range(len(self._made))), len(self._made))
            if number == BUFFERS_MAX:
                return memoryview(bytearray(size))
            if number == len(self._made):
                self._make()
            self._needed = max(self._needed, number + 1)
            return memoryview(self._made[number]).cast("B")[:size]

    def release_idle(self) -> None:
        """Call this periodically. It frees the huge pages whose buffers were not needed since the
        last call."""
        with self._lock:
            needed, self._needed = self._needed, 0
            if self._area is None or not hasattr(mmap, "MADV_DONTNEED"):
                return
            for start in range(0, len(self._made) * BUFFER_BYTES, HUGE_BYTES):
                lying_there = range(
                    start // BUFFER_BYTES, min(-(-(start + HUGE_BYTES) // BUFFER_BYTES), len(self._made))
                )
                if lying_there[0] >= needed and all(map(self._is_free, lying_there)):
                    self._area.madvise(mmap.MADV_DONTNEED, start, HUGE_BYTES)

    def has(self, view: memoryview) -> bool:
        """Whether the view is of a pooled buffer."""
        return type(view.obj) is self._kind

    def _is_free(self, number: int) -> bool:
        """A view refers to its buffer. Without one, only the list and this call's argument do."""
        return sys.getrefcount(self._made[number]) == 2

    def _make(self) -> None:
        # ctypes makes parts of the area that know their views. A node's start would wait for the
        # import.
        import ctypes

        if self._area is None:
            self._area = huge(-(-BUFFERS_MAX * BUFFER_BYTES // HUGE_BYTES) * HUGE_BYTES)
            self._kind = ctypes.c_ubyte * BUFFER_BYTES
        assert self._kind is not None
        self._made.append(self._kind.from_buffer(self._area, len(self._made) * BUFFER_BYTES))


_pool: Final = BufferPool()
if hasattr(os, "register_at_fork"):  # another thread may hold the lock just then
    os.register_at_fork(after_in_child=_pool.__init__)  # type: ignore[misc]
borrow: Final = _pool.lend
release_idle: Final = _pool.release_idle
is_pooled: Final = _pool.has
