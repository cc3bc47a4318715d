# Packet pairs in memory: what the shipped `Packets` uses of a SOCK_SEQPACKET socket.
#
# Rule 1: as with real descriptors, a side stays open until its last copy is closed, and packets
#         that were sent before that are still read.
# Rule 2: both sides are in one loop, and a reader is called HOP_S after its socket became readable.
from __future__ import annotations

import array
import socket
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from idunno.ipc.packets import Packets
from tests.simulation.fakes.loop import SimLoop

HOP_S: Final = 0.000_1
PACKETS_MAX: Final = 64
"""Unread ones on one side. Then the sender has no room."""
FIRST_DESCRIPTOR: Final = 1 << 30
"""Above all real ones, so that `os.close` cannot close a real file."""


class _Side:
    def __init__(self) -> None:
        self.unread: deque[tuple[bytes, list[SimSocket]]] = deque()
        self.copies: list[SimSocket] = []
        self.other = self


class SimSocket:
    def __init__(self, loop: SimLoop, side: _Side) -> None:
        self.loop, self._side = loop, side
        self._number = FIRST_DESCRIPTOR + loop.scheduler.next_serial()
        self._reader: Callable[[], object] | None = None
        self._is_due = False
        loop.descriptors[self._number] = self
        side.copies.append(self)

    def fileno(self) -> int:
        return self._number

    def setblocking(self, flag: bool) -> None:
        assert not flag

    def close(self) -> None:
        if self.loop.descriptors.pop(self._number, None) is not None:
            self._reader = None
            self._side.copies.remove(self)
            if not self._side.copies:
                for _, attached in self._side.unread:
                    for one in attached:
                        one.close()
                self._wake_other()

    def send(self, packet: bytes) -> None:
        self.sendmsg([packet], ())

    def sendmsg(self, parts: Sequence[bytes], ancillary: Sequence[tuple[int, int, Sequence[int]]]) -> None:
        other = self._side.other
        if not other.copies:
            raise BrokenPipeError
        if len(other.unread) >= PACKETS_MAX:
            raise BlockingIOError
        sides = [self.loop.descriptors[number]._side for _, _, numbers in ancillary for number in numbers]
        other.unread.append((b"".join(parts), [SimSocket(self.loop, side) for side in sides]))
        self._wake_other()

    def recvmsg_into(self, buffers: Sequence[memoryview], *_: int) -> tuple[int, list[Any], int, None]:
        if not self._is_readable():
            raise BlockingIOError
        packet, attached = self._side.unread.popleft() if self._side.unread else (b"", [])
        buffers[0][: len(packet)] = packet
        numbers = array.array("i", [one.fileno() for one in attached]).tobytes()
        return len(packet), [(socket.SOL_SOCKET, socket.SCM_RIGHTS, numbers)] if numbers else [], 0, None

    def watch(self, reader: Callable[[], object] | None) -> None:
        """For the loop's `add_reader` and `remove_reader`."""
        self._reader = reader
        self._wake()

    def _is_readable(self) -> bool:
        return bool(self._side.unread) or not self._side.other.copies

    def _wake_other(self) -> None:
        for copy in self._side.other.copies:
            copy._wake()

    def _wake(self) -> None:
        if self._reader is not None and not self._is_due and self._is_readable():
            self._is_due = True
            self.loop.deliver_at(self.loop.scheduler.now + HOP_S, self._read)

    def _read(self) -> None:
        self._is_due = False
        if self._reader is not None and self._is_readable():
            self._reader()
            self._wake()


def pair(loop: SimLoop) -> tuple[Any, Any]:
    here, there = _Side(), _Side()
    here.other, there.other = there, here
    return SimSocket(loop, here), SimSocket(loop, there)


class SimPackets(Packets):
    """The shipped class, which finds the descriptors that it receives in the simulated loop."""

    def __init__(self, sock: Any) -> None:
        super().__init__(sock)
        self._descriptors = sock.loop.descriptors

    def adopt(self, descriptor: int) -> Packets:
        return SimPackets(self._descriptors[descriptor])
