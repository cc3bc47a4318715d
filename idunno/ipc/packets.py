# Messages with a payload between two local processes, over a Unix socket that preserves message
# boundaries (SOCK_SEQPACKET).
#
# Rule 1: a packet is a header (MessagePack) and the data that it describes. Data larger than
#         INLINE_BYTES goes as an in-memory file, along with any descriptors that are passed.
# Rule 2: neither side ever blocks here. `send` reports when there is no room.
# Rule 3: the other side may end at any time, even with unread packets. What came before that is
#         still read.
# Rule 4: a file is copied, never mapped: its sender may still cut it, and whoever had mapped it
#         would die of that.
from __future__ import annotations

import array
import os
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

import msgspec

from idunno.base.descriptors import read, write
from idunno.base.errors import DecodeError, TooLarge
from idunno.base.memory_files import memory_file

INLINE_BYTES: Final = 100_000
"""Above this a file in memory is faster, and the system's buffers would not take much more."""
KEPT_BYTES: Final = 4 * 1024 * 1024
"""Of a file that is kept for the next packet. New pages cost twice as much as both copies."""
DESCRIPTORS_MAX: Final = 65
"""The sockets of all HTTP addresses of a node, and a packet's own file. Linux allows 253."""
_LENGTHS: Final = struct.Struct("<II")
"""Of the head, and of the data in the file (0: they are in the packet)."""
_ANY: Final = 2**32
_ITEM: Final = array.array("i").itemsize
_ANCILLARY: Final = socket.CMSG_SPACE(DESCRIPTORS_MAX * _ITEM)
# As plain numbers: an enumeration costs more than the system call.
_CUT_OFF: Final = int(socket.MSG_TRUNC) | int(socket.MSG_CTRUNC)
_CLOEXEC: Final = int(getattr(socket, "MSG_CMSG_CLOEXEC", 0))  # only Linux has it

Bytes: TypeAlias = bytes | bytearray | memoryview
Pair: TypeAlias = Callable[[], tuple[socket.socket, socket.socket]]


class Ended(Exception):
    """The other side has closed its end."""


class Packet(msgspec.Struct, frozen=True, gc=False):
    head: bytes
    data: memoryview
    """Valid until the next `receive`."""
    descriptors: tuple[int, ...] = ()
    """The receiver closes them."""


def pair() -> tuple[socket.socket, socket.socket]:
    """The two ends of a new connection."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


class Packets:
    """One end of the connection."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._room = memoryview(bytearray(INLINE_BYTES + _LENGTHS.size + 1))
        self._kept: int | None = None

    def fileno(self) -> int:
        return self._socket.fileno()

    def adopt(self, descriptor: int) -> Packets:
        """The end of another connection, whose descriptor came in a packet of this one."""
        return Packets(socket.socket(fileno=descriptor))

    def close(self) -> None:
        self._socket.close()
        self._forget_file()

    def send(
        self, head: bytes, data: Sequence[Bytes] = (), descriptors: Sequence[int] = (), *, all_are_read: bool = False
    ) -> bool:
        """Returns False if there is no room for it now. `all_are_read`: the other side has
        responded to the last packet, so the same file will do. Raises Ended, and OSError if there
        is no memory or descriptor left."""
        size = sum(map(len, data))
        if len(head) + size <= INLINE_BYTES:
            return self._send([_LENGTHS.pack(len(head), 0), head, *data], descriptors)
        if len(head) <= INLINE_BYTES:
            parts = [_LENGTHS.pack(len(head), size), head]
        else:  # a signature with many columns
            data, size = [head, *data], len(head) + size
            parts = [_LENGTHS.pack(0, size), _LENGTHS.pack(len(head), 0)]
        if not all_are_read:
            self._forget_file()
        file = self._kept = memory_file("idunno") if self._kept is None else self._kept
        is_sent = False
        try:
            os.ftruncate(file, size)
            write(file, 0, data)
            is_sent = self._send(parts, [file, *descriptors])
        finally:
            if not (is_sent and all_are_read and size <= KEPT_BYTES):
                self._forget_file()
        return is_sent

    def _forget_file(self) -> None:
        file, self._kept = self._kept, None
        if file is not None:
            os.close(file)

    def _send(self, parts: Sequence[Bytes], descriptors: Sequence[int]) -> bool:
        try:
            if descriptors:
                assert len(descriptors) <= DESCRIPTORS_MAX, "the other side would lose the packet"
                socket.send_fds(self._socket, parts, list(descriptors))
            else:
                self._socket.send(b"".join(parts))
        except BlockingIOError:
            return False
        except (BrokenPipeError, ConnectionResetError):
            raise Ended from None
        return True

    def receive(self, head_max: int = _ANY, data_max: int = _ANY) -> Packet | None:
        """The next packet, or None if none is waiting. Raises Ended, DecodeError for a malformed
        packet, and TooLarge for one above the limits, which is not read."""
        try:
            size, ancillary, flags, _ = self._socket.recvmsg_into([self._room], _ANCILLARY, _CLOEXEC)
        except BlockingIOError:
            return None
        except ConnectionResetError:  # raised once, before what is still there to read
            return self.receive(head_max, data_max)
        descriptors = _descriptors(ancillary) if ancillary else ()
        if not size:
            raise Ended
        try:
            if flags & _CUT_OFF or size < _LENGTHS.size:
                raise DecodeError(f"a packet of {size} bytes and {len(descriptors)} descriptors is cut off")
            return self._opened(size, descriptors, head_max, data_max)
        except BaseException:
            close_all(descriptors)
            raise

    def _opened(self, size: int, descriptors: tuple[int, ...], head_max: int, data_max: int) -> Packet:
        head_size, in_file = _LENGTHS.unpack_from(self._room)
        start = _LENGTHS.size
        if not in_file:
            if start + head_size > size:
                raise DecodeError(f"a packet of {size} bytes cannot have a header of {head_size}")
            head = bytes(self._room[start : start + head_size])
            return Packet(head, self._room[start + head_size : size], descriptors)
        if not descriptors:
            raise DecodeError("a packet lacks the file with its data")
        if os.fstat(descriptors[0]).st_size != in_file:
            raise DecodeError(f"the file of a packet does not have the {in_file} bytes that it should have")
        head_in_file = 0 if head_size else _LENGTHS.unpack_from(self._room, start)[0]
        if head_in_file > head_max or in_file - head_in_file > data_max:
            raise TooLarge(f"a packet of {in_file:,} bytes is too large")
        content = memoryview(read(descriptors[0], 0, in_file))
        if len(content) != in_file:
            raise DecodeError("the file of a packet was cut while it was read")
        head = bytes(self._room[start : start + head_size] if head_size else content[:head_in_file])
        content = content[head_in_file:]
        os.close(descriptors[0])
        return Packet(head, content, descriptors[1:])


def close_all(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        with suppress(OSError):  # closed already
            os.close(descriptor)


def _descriptors(ancillary: Sequence[tuple[int, int, bytes]]) -> tuple[int, ...]:
    found = array.array("i")
    for level, kind, data in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            found.frombytes(data[: len(data) - len(data) % _ITEM])
    return tuple(found)


def inherited_socket(descriptor: int) -> socket.socket:
    """The process's end, in the process. What the model forks does not get it."""
    os.set_inheritable(descriptor, False)
    return socket.socket(fileno=descriptor)
