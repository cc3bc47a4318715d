# Reusable memory for large pieces on their way between disk and network.
#
# Rule 1: a room is lent again only when no view of it is left. A transport may hold one, or a
#         thread that writes to a disk.
# Rule 2: a process keeps at most ROOMS_MAX. While all of them are lent, a piece gets memory of its
#         own.
# Rule 3: memory that was not needed for a while goes back to the system (`rest`).
# Why: the system fills fresh memory with zeros before a piece's bytes are put over them, and such
#      memory lies anywhere. A room begins at a page, so a disk takes its content past the system's
#      cache without a copy (descriptors.py). All rooms lie in one area of huge pages. A disk then
#      gets a few long pieces at once, not 1,000 pages one by one, which takes some disks twice the
#      time.
from __future__ import annotations

import contextlib
import mmap
import os
import sys
import threading
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import ctypes

ROOM_BYTES: Final = 512 * 1024 + mmap.PAGESIZE
"""The largest body of a frame (wire/calls.py) with the header in front of it."""
ROOMS_MAX: Final = 40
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


class Rooms:
    """All rooms of a process. Threads may ask at once."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._area: mmap.mmap | None = None
        self._kind: type[ctypes.Array[ctypes.c_ubyte]] | None = None
        self._made: list[ctypes.Array[ctypes.c_ubyte]] = []  # one after another in the area
        self._needed = 0  # how many were needed at once since the last call of `rest`

    def __len__(self) -> int:
        return len(self._made)

    def lend(self, size: int) -> memoryview:
        """Writable memory of `size` bytes, with any content."""
        if not ROOM_BYTES // 2 < size <= ROOM_BYTES:
            return memoryview(bytearray(size))
        with self._lock:
            # Take the first free one. Then few of them are in use, and their memory is warm.
            number = next(filter(self._is_free, range(len(self._made))), len(self._made))
            if number == ROOMS_MAX:
                return memoryview(bytearray(size))
            if number == len(self._made):
                self._make()
            self._needed = max(self._needed, number + 1)
            return memoryview(self._made[number]).cast("B")[:size]

    def rest(self) -> None:
        """Call this now and then. It gives back whole huge pages of rooms that were not needed
        since the last call."""
        with self._lock:
            needed, self._needed = self._needed, 0
            if self._area is None or not hasattr(mmap, "MADV_DONTNEED"):
                return
            for start in range(0, len(self._made) * ROOM_BYTES, HUGE_BYTES):
                lying_there = range(start // ROOM_BYTES, min(-(-(start + HUGE_BYTES) // ROOM_BYTES), len(self._made)))
                if lying_there[0] >= needed and all(map(self._is_free, lying_there)):
                    self._area.madvise(mmap.MADV_DONTNEED, start, HUGE_BYTES)

    def has(self, view: memoryview) -> bool:
        """Whether the view is of a room."""
        return type(view.obj) is self._kind

    def _is_free(self, number: int) -> bool:
        """A view refers to its room. Without a view, only the list and this question do."""
        return sys.getrefcount(self._made[number]) == 2

    def _make(self) -> None:
        # ctypes makes parts of the area that know their views. A node's start would wait for the
        # import.
        import ctypes

        if self._area is None:
            self._area = huge(-(-ROOMS_MAX * ROOM_BYTES // HUGE_BYTES) * HUGE_BYTES)
            self._kind = ctypes.c_ubyte * ROOM_BYTES
        assert self._kind is not None
        self._made.append(self._kind.from_buffer(self._area, len(self._made) * ROOM_BYTES))


_rooms: Final = Rooms()
if hasattr(os, "register_at_fork"):  # another thread may hold the lock just then
    os.register_at_fork(after_in_child=_rooms.__init__)  # type: ignore[misc]
room: Final = _rooms.lend
rest: Final = _rooms.rest
is_room: Final = _rooms.has
