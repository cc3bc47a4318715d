# Messages with a payload between two local processes, over a Unix socket that preserves message
# boundaries (SOCK_SEQPACKET).
#
# Rule 1: a packet is a header (MessagePack) and the data that it describes. Data larger than
#         INLINE_BYTES goes as an in-memory file, along with any descriptors that are passed.
# Rule 2: neither side ever blocks here. `send` reports when there is no room.
# Rule 3: the other side may end at any time, even with unread packets. What came before that is
#         still read.
# Rule 4: a file is copied, never mapped: its sender may still truncate it, which would crash a
#         process that has mapped it.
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
REUSE_BYTES_MAX: Final = 4 * 1024 * 1024
"""The largest file that is reused for the next packet. New pages cost twice both copies."""
DESCRIPTORS_MAX: Final = 65
"""The sockets of all HTTP addresses of a node, and a packet's own file. Linux allows 253."""
_LENGTHS: Final = struct.Struct("<II")
"""The sizes of the header and of the data in the file (0: the data is in the packet)."""
_UNLIMITED: Final = 2**32
_FD_BYTES: Final = array.array("i").itemsize
_ANCILLARY: Final = socket.CMSG_SPACE(DESCRIPTORS_MAX * _FD_BYTES)
# As plain numbers: an enumeration costs more than the system call.
_TRUNCATED: Final = int(socket.MSG_TRUNC) | int(socket.MSG_CTRUNC)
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
        self._buffer = memoryview(bytearray(INLINE_BYTES + _LENGTHS.size + 1))
        self._reused_file: int | None = None
        self.has_unread = False
        """The other side has ended without reading the last packet that was sent."""

    def fileno(self) -> int:
        return self._socket.fileno()

    def adopt(self, descriptor: int) -> Packets:
        """The end of another connection, whose descriptor came in a packet of this one."""
        return Packets(socket.socket(fileno=descriptor))

    def close(self) -> None:
        self._socket.close()
        self._close_file()

    def send(
        self, head: bytes, data: Sequence[Bytes] = (), descriptors: Sequence[int] = (), *, reuse_file: bool = False
    ) -> bool:
        """Returns False if there is no room for it now. `reuse_file`: the other side has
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
        if not reuse_file:
            self._close_file()
        file = self._reused_file = memory_file("idunno") if self._reused_file is None else self._reused_file
        is_sent = False
        try:
            os.ftruncate(file, size)
            write(file, 0, data)
            is_sent = self._send(parts, [file, *descriptors])
        finally:
            if not (is_sent and reuse_file and size <= REUSE_BYTES_MAX):
                self._close_file()
        return is_sent

    def try_send(self, head: bytes, data: Sequence[Bytes], descriptors: Sequence[int] = ()) -> bool:
        """For an Outbox. No memory is the same as no room, and `receive` reports an end."""
        try:
            return self.send(head, data, descriptors)
        except (Ended, OSError):
            return False

    def _close_file(self) -> None:
        file, self._reused_file = self._reused_file, None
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
            self.has_unread = True
            raise Ended from None
        return True

    def receive(self, head_max: int = _UNLIMITED, data_max: int = _UNLIMITED) -> Packet | None:
        """The next packet, or None if none is waiting. Raises Ended, DecodeError for a malformed
        packet, and TooLarge for one above the limits, which is not read."""
        try:
            size, ancillary, flags, _ = self._socket.recvmsg_into([self._buffer], _ANCILLARY, _CLOEXEC)
        except BlockingIOError:
            return None
        except ConnectionResetError:  # raised once, before what is still there to read
            self.has_unread = True
            return self.receive(head_max, data_max)
        descriptors = _parse_descriptors(ancillary) if ancillary else ()
        if not size:
            raise Ended
        try:
            if flags & _TRUNCATED or size < _LENGTHS.size:
                raise DecodeError(f"a packet of {size} bytes and {len(descriptors)} descriptors is cut off")
            return self._parse(size, descriptors, head_max, data_max)
        except BaseException:
            close_all(descriptors)
            raise

    def _parse(self, size: int, descriptors: tuple[int, ...], head_max: int, data_max: int) -> Packet:
        head_size, file_size = _LENGTHS.unpack_from(self._buffer)
        start = _LENGTHS.size
        if not file_size:
            if start + head_size > size:
                raise DecodeError(f"a packet of {size} bytes cannot have a header of {head_size}")
            head = bytes(self._buffer[start : start + head_size])
            return Packet(head, self._buffer[start + head_size : size], descriptors)
        if not descriptors:
            raise DecodeError("a packet lacks the file with its data")
        if os.fstat(descriptors[0]).st_size != file_size:
            raise DecodeError(f"the file of a packet does not have the {file_size} bytes that it should have")
        head_in_file = 0 if head_size else _LENGTHS.unpack_from(self._buffer, start)[0]
        if head_in_file > head_max or file_size - head_in_file > data_max:
            raise TooLarge(f"a packet of {file_size:,} bytes is too large")
        content = memoryview(read(descriptors[0], 0, file_size))
        if len(content) != file_size:
            raise DecodeError("the file of a packet was cut while it was read")
        head = bytes(self._buffer[start : start + head_size] if head_size else content[:head_in_file])
        content = content[head_in_file:]
        os.close(descriptors[0])
        return Packet(head, content, descriptors[1:])


def close_all(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        with suppress(OSError):  # closed already
            os.close(descriptor)


def _parse_descriptors(ancillary: Sequence[tuple[int, int, bytes]]) -> tuple[int, ...]:
    found = array.array("i")
    for level, kind, data in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            found.frombytes(data[: len(data) - len(data) % _FD_BYTES])
    return tuple(found)


def inherited_socket(descriptor: int) -> socket.socket:
    """The process's end, in the process. What the model forks does not get it."""
    os.set_inheritable(descriptor, False)
    return socket.socket(fileno=descriptor)
