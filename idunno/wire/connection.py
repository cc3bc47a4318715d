# Frames over one transport (TLS, Unix socket), for either side.
#
# Rule 1: a session decides, and this file moves bytes. Frames of one turn of the loop leave in one
#         write.
# Rule 2: above the high-water mark, senders of bodies wait (`writable`), and take turns. Small
#         frames never wait, and a connection whose other side does not read them is cut at
#         WRITE_BYTES_MAX.
# Rule 3: after `close` or a loss `lost` is called once on the session, and nothing more is
#         delivered or sent.
from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from pathlib import Path
from typing import Final, Protocol, cast

from idunno.base.errors import ConnectionLost, DecodeError, IdunnoError, Unauthenticated
from idunno.wire.codec import encode_error
from idunno.wire.frames import HEAD_BYTES, Frame, FrameDecoder, Kind, frame_head
from idunno.wire.stalls import Traffic

WRITE_HIGH_BYTES: Final = 1024 * 1024
"""Four bulk frames, or 8 ms at 1 Gbit/s, so the link never idles. That is cheap for 1,024
connections of which few are slow."""
WRITE_BYTES_MAX: Final = 16 * 1024 * 1024
"""How much may wait unsent in the worst case. Senders that wait leave far less, so only a stuck
reader reaches it."""
_FLUSH_BYTES: Final = 64 * 1024  # above this nothing is gained by waiting for the end of the turn
# Smaller pieces are joined into one, larger ones are passed on as they are.
_JOIN_BYTES: Final = 16 * 1024
# Bytes that are not needed any more are received into this.
_discarded: Final = bytearray(64 * 1024)
CLOSE_S: Final = 2.0
"""How long unsent data has to leave when a connection is closed."""
UNIX_BYTES: Final = 1024 * 1024
"""How much a Unix socket takes at once, where the system allows it. With the usual 208 KiB a large
frame takes three turns of both loops."""
DEAD_S: Final = 30
"""A machine that sends nothing at all for this long is gone. Membership notices a lost node in
seconds and drops its connection itself. This limit is for clients, which no detector watches."""
MTU_PROBING: Final = Path("/proc/sys/net/ipv4/tcp_mtu_probing")
MTU_PROBING_S: Final = 15.0
"""A handshake has a large packet in each direction, and the kernel tries smaller ones after 3 to
7 s."""


class Link(Protocol):
    """Carries frames to the other side, in order."""

    @property
    def paused(self) -> bool:
        """Whether the link is over the high-water mark, or others wait: then wait for `writable`
        before you send a body."""
        ...

    @property
    def traffic(self) -> Traffic | None:
        """None within one process, where nothing queues."""
        ...

    def send(self, kind: Kind, request: int, header: bytes = b"", body: bytes | memoryview = b"") -> None:
        """Does nothing when the link is closed. The lengths must be within their bounds, and the
        body must not change."""
        ...

    async def writable(self) -> None:
        """Wait for your turn to send one frame. Raises ConnectionLost."""
        ...

    def buffered(self) -> int:
        """How many bytes are not yet passed to the system."""
        ...

    def close(self, error: IdunnoError | None = None) -> None:
        """Send what is waiting, then close. `error` is sent to the other side."""
        ...

    async def gone(self) -> None:
        """Wait until the last byte has left and the link is closed, at most CLOSE_S after
        `close`."""
        ...


class Session(Protocol):
    """One side's state of a connection."""

    def opened(self, link: Link, transport: asyncio.BaseTransport | None) -> None:
        """`transport` identifies the other end. It is None within one process."""
        ...

    def received(self, frame: Frame) -> None:
        """Raises DecodeError if the other side broke the protocol. The connection is then
        closed."""
        ...

    def lost(self, error: IdunnoError) -> None: ...


class Wire(asyncio.BufferedProtocol):
    """The Link over a transport.

    With `hold_reading` it reads nothing while its own writes are held up, because a peer that asks
    and never reads the responses must not fill memory. Only one side of a connection may do so (the
    server), or both could wait for each other.
    """

    def __init__(self, session: Session, decoder: FrameDecoder, *, hold_reading: bool) -> None:
        self.paused = False  # also while senders wait, so that each sends one frame in its turn
        self._is_full = False
        self._senders_waiting = 0
        self.decoder = decoder
        self._session = session
        self._hold_reading = hold_reading
        self._transport: asyncio.Transport | None = None
        self._closed = False
        self._out: list[bytes | memoryview] = []
        self._out_bytes = 0
        self._flush_due = False
        self._abort: asyncio.TimerHandle | None = None
        self._changed = asyncio.Event()  # set when it resumes or closes
        self._loop = asyncio.get_running_loop()
        self._gone = asyncio.Event()
        self.traffic = Traffic(self._signal, self._signal_in_turn)
        self._signalling: dict[bytes, asyncio.Task[None]] = {}  # by header

    # -- what asyncio calls ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        _prepare_socket(transport)
        self._session.opened(self, transport)

    def get_buffer(self, sizehint: int) -> memoryview | bytearray:
        return _discarded if self._closed else self.decoder.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        closed = self._closed
        if closed:
            return
        decoder, received = self.decoder, self._session.received
        decoder.received(nbytes)
        self.traffic.received(nbytes)
        try:
            while (frame := decoder.next()) is not None:
                if self._closed:
                    return
                if frame.request or frame.kind is not Kind.CREDIT:
                    received(frame)
                else:
                    self.traffic.heard(frame.header)
        except DecodeError as error:
            self.close(error)

    def pause_writing(self) -> None:
        self.paused = self._is_full = True
        if self._hold_reading and self._transport is not None:
            self._transport.pause_reading()
            self.traffic.is_reading = False

    def resume_writing(self) -> None:
        self.paused, self._is_full = self._senders_waiting > 0, False
        if self._hold_reading and self._transport is not None and not self._closed:
            self._transport.resume_reading()
            self.traffic.is_reading = True
        self.traffic.moved()
        self._changed.set()

    def eof_received(self) -> bool:
        return False  # half-open connections are of no use here: close

    def connection_lost(self, exc: Exception | None) -> None:
        if self._abort is not None:
            self._abort.cancel()
        self._gone.set()
        self._out.clear()
        self._out_bytes = 0
        # The session and this object refer to each other, so only a full garbage collection frees
        # them. Their buffers must not wait for it: those of TLS take 300 KB or more.
        self._transport = None
        self.decoder.drop()
        if isinstance(exc, ssl.SSLError):
            self._end(Unauthenticated(f"TLS ended the connection: {exc.reason or exc}"))
        else:
            self._end(ConnectionLost(f"connection lost: {exc or 'closed by the other side'}"))

    # -- what sessions call ------------------------------------------------------------------------

    def send(self, kind: Kind, request: int, header: bytes = b"", body: bytes | memoryview = b"") -> None:
        if self._closed:
            return
        header_bytes, body_bytes = len(header), len(body)
        self._out += (frame_head(kind, request, header_bytes, body_bytes), header, body)
        self._out_bytes += HEAD_BYTES + header_bytes + body_bytes
        if self._out_bytes >= _FLUSH_BYTES:
            self.flush()
        elif not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Pass what has gathered to the transport now."""
        self._flush_due = False
        if not self._out or self._transport is None:
            return
        if self._transport.is_closing():  # `lost` comes soon, and until then nothing may gather
            self._out.clear()
            self._out_bytes = 0
            return
        if self._out_bytes < _JOIN_BYTES:
            self._transport.write(b"".join(self._out))
        else:
            self._transport.writelines(_grouped(self._out))
        self._out.clear()
        self._out_bytes = 0
        if self._transport.get_write_buffer_size() > WRITE_BYTES_MAX:
            self._transport.abort()
            self._end(
                ConnectionLost(f"connection cut: {WRITE_BYTES_MAX} bytes are waiting, but the other side does not read")
            )

    async def writable(self) -> None:
        self._senders_waiting += 1
        try:
            await asyncio.sleep(0)  # a sender that has had its turn queues behind those that were woken with it
            while self._is_full and not self._closed:
                self._changed.clear()
                await self._changed.wait()
        finally:
            self._senders_waiting -= 1
            self.paused = self._is_full or self._senders_waiting > 0
        if self._closed:
            raise ConnectionLost("connection lost before this could be sent")

    def buffered(self) -> int:
        return self._out_bytes + (self._transport.get_write_buffer_size() if self._transport is not None else 0)

    def close(self, error: IdunnoError | None = None) -> None:
        if self._closed:
            return
        if error is not None:
            self.send(Kind.ERROR, 0, encode_error(error))
        self.flush()
        if self._transport is not None and not self._closed:
            self._part(self._transport)
            if not self._gone.is_set():
                self._abort = self._loop.call_later(CLOSE_S, self._transport.abort)
        self._end(error or ConnectionLost("connection closed"))

    def abort(self) -> None:
        """Close at once. Unsent data is lost."""
        if self._transport is not None:
            self._transport.abort()
        self._end(ConnectionLost("connection closed"))

    async def gone(self) -> None:
        await self._gone.wait()

    # ----------------------------------------------------------------------------------------------

    def _signal(self, header: bytes) -> None:
        self.send(Kind.CREDIT, 0, header)

    def _signal_in_turn(self, header: bytes) -> None:
        async def after_the_others() -> None:
            with contextlib.suppress(ConnectionLost):  # the session hears of it
                await self.writable()
            del self._signalling[header]
            self._signal(header)

        if not self.paused:
            self._signal(header)
        elif header not in self._signalling:
            self._signalling[header] = self._loop.create_task(after_the_others(), name="echo")

    def _part(self, transport: asyncio.Transport) -> None:
        """Close so that everything sent arrives. A socket that is closed with unread data in it
        takes back what is still in progress."""
        if transport.is_closing() or not transport.can_write_eof():  # TLS takes care of it itself
            transport.close()
            return
        transport.resume_reading()
        try:
            transport.write_eof()  # the other side then closes, and that ends ours
        except OSError:
            transport.abort()

    def _end(self, error: IdunnoError) -> None:
        if self._closed:
            return
        self._closed = True
        self._changed.set()
        self._session.lost(error)


def mtu_probing_s() -> float:
    """The extra time to allow for a handshake. It is 0 unless the kernel's MTU probing is on."""
    try:
        return 0.0 if MTU_PROBING.read_text().strip() == "0" else MTU_PROBING_S
    except OSError:  # another system, or a sandbox that hides the setting, which is off by default
        return 0.0


def _prepare_socket(transport: asyncio.BaseTransport) -> None:
    """Have TCP detect within DEAD_S that the peer has silently gone. Unix sockets know that by
    themselves, and get a larger buffer."""
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family == socket.AF_UNIX:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, UNIX_BYTES)
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    third_s = DEAD_S // 3
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (("KEEPIDLE", third_s), ("KEEPINTVL", third_s), ("KEEPCNT", 2), ("USER_TIMEOUT", DEAD_S * 1000)):
        option = getattr(socket, f"TCP_{name}", None)  # not every system has each of them
        if option is not None:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


def _grouped(pieces: list[bytes | memoryview]) -> list[bytes | memoryview]:
    """The same bytes, with small neighbours joined. The system gets few buffers, and large ones are
    not copied."""
    groups: list[bytes | memoryview] = []
    small: list[bytes | memoryview] = []
    for piece in pieces:
        if len(piece) < _JOIN_BYTES:
            small.append(piece)
            continue
        if small:
            groups.append(b"".join(small))
            small = []
        groups.append(piece)
    if small:
        groups.append(b"".join(small))
    return groups
