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
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from idunno.base.memory_files import fix_size, memory_file

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, TimerHandle

T = TypeVar("T")

GATE_LOST: Final = "its node no longer serves its volume"
GATE_SHUT: Final = "the secondary of its volume has not confirmed its changes; see `idunno volume show {}`"
ALWAYS: Final = 2**64 - 1
"""The safe position and the end of the lease while no secondary can be promoted."""
_LOGGED: Final = 0
_SAFE: Final = 1
_LEASE_END_NS: Final = 2  # by CLOCK_BOOTTIME, which goes on while the machine is suspended
_PAGE_BYTES: Final = 3 * 8
_MARK: Final = struct.Struct("=Q")
_READ_BYTES: Final = 512 * _MARK.size
_NO_PAGE: Final = memoryview(bytes(_PAGE_BYTES)).cast("Q")
"""Keeps a gate shut until its page arrives, and after its end."""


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


class GateQueue(Generic[T]):
    """The end of whoever passes an app's output on. It owns `link`. `release` gets each output that
    has waited, in order. Once the sender is gone, `on_lost` gets those that can never leave."""

    def __init__(
        self,
        loop: AbstractEventLoop,
        link: socket.socket,
        release: Callable[[T], None],
        on_lost: Callable[[Sequence[T]], None],
    ) -> None:
        self._loop, self._link, self._release, self._on_lost = loop, link, release, on_lost
        self._numbers = _NO_PAGE
        self._waiting: deque[tuple[int, T]] = deque()  # with their marks
        self._asked: int | None = None  # the mark that the sender knows of
        self._timer: TimerHandle | None = None  # while it gathers
        link.setblocking(False)
        loop.add_reader(link.fileno(), self._on_readable)

    def __len__(self) -> int:
        return len(self._waiting)

    def __iter__(self) -> Iterator[T]:
        return (output for _, output in self._waiting)

    def is_clear(self) -> bool:
        """Whether output that has just arrived may leave at once. Makes no system call."""
        return not self._waiting and _may_leave(self._numbers, self._numbers[_LOGGED])

    def put(self, output: T, *, gather_s: float = 0.0) -> None:
        """`gather_s`: how long it may wait for further output, to share a round trip with that."""
        if self._link.fileno() < 0:
            self._on_lost([output])
            return
        self._waiting.append((self._numbers[_LOGGED], output))
        if not gather_s:
            self._ask()
        elif self._timer is None:
            self._timer = self._loop.call_later(gather_s, self._ask)

    def close(self) -> None:
        """What still waits is lost."""
        if self._link.fileno() < 0:
            return
        self._loop.remove_reader(self._link.fileno())
        self._link.close()
        lost, self._numbers = list(self), _NO_PAGE
        self._waiting.clear()
        self._on_lost(lost)

    def _ask(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._waiting:
            return
        mark = self._waiting[-1][0]
        if self._numbers is not _NO_PAGE and (self._asked is None or mark > self._asked):
            # A full socket holds earlier marks, which get a response. An end makes it readable too.
            with contextlib.suppress(BlockingIOError, ConnectionError):
                self._link.send(_MARK.pack(mark))
                self._asked = mark

    def _on_readable(self) -> None:
        has_sender = self._read_all()
        if self._asked is not None and self._numbers[_SAFE] >= self._asked:
            self._asked = None  # the sender may have forgotten it
        while self._waiting and _may_leave(self._numbers, self._waiting[0][0]):
            self._release(self._waiting.popleft()[1])
        if not has_sender:
            self.close()
        elif self._timer is None:
            self._ask()

    def _read_all(self) -> bool:
        """Returns whether the sender is still there. After a reset, uvloop calls no second time."""
        try:
            while True:
                data, descriptors, _, _ = socket.recv_fds(self._link, _READ_BYTES, 1)
                if not data:
                    return False
                for descriptor in descriptors:
                    self._map(descriptor)
        except BlockingIOError:
            return True
        except ConnectionError:
            return False

    def _map(self, descriptor: int) -> None:
        try:
            self._numbers = memoryview(mmap.mmap(descriptor, _PAGE_BYTES, access=mmap.ACCESS_READ)).cast("Q")
        finally:
            os.close(descriptor)
        self._waiting = deque((self._numbers[_LOGGED], output) for output in self)
