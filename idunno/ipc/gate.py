"""The gate of a volume: what leaves an app waits until the secondary has all earlier changes.

The volume's sender keeps three numbers in shared memory: the position of the last change, the
position that the secondary has, and the end of the lease. Output notes the first as its *mark*,
and may leave once the second has reached that mark, within the lease.

Each gate has a socket to the sender, on which it first gets the page. A gate with waiting output
sends its highest mark. Until that may leave, the sender writes a byte after each acknowledgement.
If the socket ends, nothing leaves any more.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import socket
import struct
import time
from typing import Final

from idunno.base.memory_files import fix_size, memory_file

ALWAYS: Final = 2**64 - 1
"""The safe position and the end of the lease while no secondary can be promoted."""
_LOGGED: Final = 0
_SAFE: Final = 1
_LEASE_END_NS: Final = 2  # by CLOCK_BOOTTIME, which goes on while the machine is suspended
_PAGE_BYTES: Final = 3 * 8
_MARK: Final = struct.Struct("=Q")
_READ_BYTES: Final = 512 * _MARK.size


def _may_leave(numbers: memoryview, mark: int) -> bool:
    return numbers[_SAFE] >= mark and time.clock_gettime_ns(time.CLOCK_BOOTTIME) < numbers[_LEASE_END_NS]


class GatePage:
    """The sender's end of all gates. They are shut until the first `set_safe`."""

    def __init__(self) -> None:
        self._descriptor = memory_file("idunno-gate")
        fix_size(self._descriptor, _PAGE_BYTES)
        self._numbers = memoryview(mmap.mmap(self._descriptor, _PAGE_BYTES)).cast("Q")

    def set_logged(self, position: int) -> None:
        """Call it before the app can learn of the change."""
        self._numbers[_LOGGED] = position

    def set_safe(self, position: int, lease_end_ns: int) -> None:
        self._numbers[_SAFE] = position
        self._numbers[_LEASE_END_NS] = lease_end_ns

    def may_leave(self, mark: int) -> bool:
        return _may_leave(self._numbers, mark)

    def offer(self, link: socket.socket) -> None:
        """Send the page to a new gate. Raises OSError."""
        link.setblocking(False)
        socket.send_fds(link, [b"\0"], [self._descriptor])

    def close(self) -> None:
        self._numbers.release()
        os.close(self._descriptor)


def receive_mark(link: socket.socket) -> int | None:
    """The highest mark that the gate at a readable socket waits for. None: the gate is gone."""
    try:
        data = link.recv(_READ_BYTES)
    except ConnectionError:
        return None
    return _MARK.unpack(data[-_MARK.size :])[0] if data else None


def wake(link: socket.socket) -> None:
    """Make a gate look at the page again."""
    # A full socket wakes the gate anyway, and `receive_mark` reports one that has ended.
    with contextlib.suppress(BlockingIOError, ConnectionError):
        link.send(b"\0")


class Gate:
    """The end of whoever passes an app's output on. It never blocks: call `hear` whenever
    `fileno()` is readable. Raises ConnectionError once the sender is gone."""

    def __init__(self, link: socket.socket) -> None:
        link.setblocking(False)
        self._link = link
        self._numbers = memoryview(bytes(_PAGE_BYTES)).cast("Q")  # shut, until the page arrives
        self._first_mark = 0  # stands for the marks that were noted before that
        self._asked: int | None = None  # the mark that the sender knows of

    def fileno(self) -> int:
        return self._link.fileno()

    def mark(self) -> int:
        """The mark of all output that the app has written until now."""
        return self._numbers[_LOGGED]

    def may_leave(self, mark: int) -> bool:
        """Makes no system call."""
        return _may_leave(self._numbers, mark or self._first_mark)

    def ask(self, mark: int) -> None:
        """Have the socket become readable when output with this mark may leave, and perhaps
        earlier. While output waits, repeat it after each `hear`."""
        mark = mark or self._first_mark
        if self._asked is None or mark > self._asked:
            # A full socket holds earlier marks, to which the sender will respond.
            with contextlib.suppress(BlockingIOError):
                self._link.send(_MARK.pack(mark))
                self._asked = mark

    def hear(self) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(self._link, _READ_BYTES, 1, socket.MSG_CMSG_CLOEXEC)
        except BlockingIOError:
            return
        if not data:
            raise ConnectionResetError("the sender of the volume has ended")
        for descriptor in descriptors:
            page = mmap.mmap(descriptor, _PAGE_BYTES, access=mmap.ACCESS_READ, trackfd=False)
            os.close(descriptor)
            self._numbers = memoryview(page).cast("Q")
            self._first_mark = self.mark()
        if self._asked is not None and self._numbers[_SAFE] >= self._asked:
            self._asked = None  # the sender may have forgotten it

    def close(self) -> None:
        self._numbers = memoryview(bytes(_PAGE_BYTES)).cast("Q")
        self._link.close()
