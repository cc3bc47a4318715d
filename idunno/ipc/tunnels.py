"""Tunnels: the bytes of WebSockets and large uploads, between a gateway and a container's runner.

Rule 1: a tunnel has the number of its web call. The client's gateway opens it, and a last frame
        of either side closes it at every hop.
Rule 2: a side sends only while it has credit, which the other returns as it passes the bytes on. So
        no hop ever stops reading a channel or link that others share.
Rule 3: a closing WebSocket is read until its peer has finished (RFC 6455, 7.1.1). A closed socket
        would answer the peer's next frame with a reset, which drops all that is still unsent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol, TypeAlias, cast

from idunno.base.sockets.delivery import Delivery, reset_on_close
from idunno.base.sockets.websockets import Framing
from idunno.ipc.inference import TunnelFrame

PIECE_BYTES: Final = 64 * 1024
"""The limit on the data of a frame. It fits into a packet."""
COST_MIN_BYTES: Final = 1024
"""A smaller frame costs this much credit, so that a window also bounds the number of frames."""
CREDIT_MIN_BYTES: Final = 16 * 1024
"""Less is not worth a frame."""
WINDOW_BYTES: Final = {"socket": 32 * 1024, "upload": 512 * 1024}
TUNNELS_MAX: Final = {"socket": 2_048, "upload": 64}
"""In one process."""
FRAMES_MAX: Final = sum(2 * TUNNELS_MAX[kind] * WINDOW_BYTES[kind] // COST_MIN_BYTES for kind in TUNNELS_MAX)
"""Fewer than these can wait for a channel."""
READ_BYTES: Final = 16 * 1024
"""What is read from a WebSocket at once, and what its transport buffers before credit is held."""
LINK_S: Final = 8.0
"""How long a gateway waits for a link. It asks for one every 5 s."""
STALLED_S: Final = 300.0
"""How long a reader may take nothing. Meanwhile nobody would notice that its writer has left."""
CLOSING_S: Final = 10.0
"""How long a peer that has all bytes may take to close."""
CLOSING_PAUSE_S: Final = 70.0
"""How long it may take nothing of the last bytes."""
CHECKS: Final = 4
"""Of its progress, within CLOSING_S."""

Receiver: TypeAlias = Callable[[TunnelFrame, bytes], None]


def cost_of(data: bytes) -> int:
    return max(len(data), COST_MIN_BYTES)


class Tunnels:
    """The open tunnels of one channel or link. `write` sends a frame over it."""

    def __init__(self, write: Receiver) -> None:
        self._write = write
        self.receivers: dict[int, Receiver] = {}

    def open(self, first: TunnelFrame, receiver: Receiver) -> None:
        self.receivers[first.tunnel] = receiver
        self._write(first, b"")

    def send(self, frame: TunnelFrame, data: bytes = b"") -> None:
        if frame.tunnel in self.receivers:
            if frame.is_last:
                self.forget(frame.tunnel)
            self._write(frame, data)

    def deliver(self, frame: TunnelFrame, data: bytes = b"") -> None:
        if (receiver := self.receivers.get(frame.tunnel)) is not None:
            if frame.is_last:
                self.forget(frame.tunnel)
            receiver(frame, data)

    def forget(self, tunnel: int) -> None:
        self.receivers.pop(tunnel, None)

    def on_lost(self) -> None:
        """The other side has ended."""
        for tunnel in list(self.receivers):
            self.deliver(TunnelFrame(tunnel, "abort"))


class Sender(Protocol):
    def __call__(self, frame: TunnelFrame, data: bytes = b"") -> None: ...


class Flow:
    """The credit of one side of a tunnel, in both directions."""

    def __init__(self, tunnel: int, kind: str, send: Sender) -> None:
        self.tunnel, self._send = tunnel, send
        self.credit = WINDOW_BYTES[kind]  # the last frame may overdraw it
        self._owed = 0

    def send(self, data: bytes) -> None:
        self.credit -= cost_of(data)
        self._send(TunnelFrame(self.tunnel, "data"), data)

    def owe(self, data: bytes) -> None:
        self._owed += cost_of(data)

    def return_credit(self) -> None:
        if self._owed >= CREDIT_MIN_BYTES:
            owed, self._owed = self._owed, 0
            self._send(TunnelFrame(self.tunnel, "credit", owed))

    def leave(self) -> None:
        self._send(TunnelFrame(self.tunnel, "leave"))

    def close(self, *, is_complete: bool) -> None:
        self._send(TunnelFrame(self.tunnel, "end" if is_complete else "abort"))


class Splice(asyncio.BufferedProtocol):
    """Joins a WebSocket's connection to its tunnel. The splices of a loop may share `buffer`."""

    def __init__(self, flow: Flow, buffer: memoryview, close_frame: bytes) -> None:
        self._flow, self._buffer = flow, buffer
        self._close_frame, self._written, self._read = close_frame, Framing(), Framing()
        self._transport = cast(asyncio.Transport, None)  # until connection_made
        self._is_full = self._is_draining = False
        self._timer: asyncio.TimerHandle | None = None  # while it is full or closing

    @property
    def _is_closing(self) -> bool:
        return self._is_draining or self._transport.is_closing()

    def on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        if self._is_closing:
            return
        if frame.kind == "data":
            self._transport.write(data)
            self._written.feed(data)
            self._flow.owe(data)
            if not self._is_full:
                self._flow.return_credit()
        elif frame.kind == "credit":
            self._flow.credit += frame.credit
            if self._flow.credit > 0:
                self._transport.resume_reading()
        elif frame.kind == "end":
            self._close()
        elif frame.kind == "leave":
            self.shut_down()
        else:
            self.abort()

    def shut_down(self) -> None:
        """The process or a node stops, so both sides get a close frame."""
        if self._written.may_close and not self._is_closing:
            self._transport.write(self._close_frame)
            self._written.feed(self._close_frame)
        self._flow.leave()
        self._close()

    def _close(self) -> None:
        """Close both sides, each after the bytes that are on their way to it."""
        self.eof_received()
        if not self._is_closing:
            self._is_draining = True
            self._transport.resume_reading()
            self._end_writing()

    def _end_writing(self) -> None:
        """TLS has no half-close here, so it waits for the answer to a close frame instead."""
        if self._transport.can_write_eof():
            try:
                self._transport.write_eof()
            except OSError:  # the peer has reset the connection
                self.abort()
        elif self._read.is_finished or not self._written.is_finished:
            self._transport.close()

    def abort(self) -> None:
        self._flow.close(is_complete=False)
        self._transport.abort()

    def _watch(self, pause_s: float | None) -> None:
        """Abort once the peer has taken nothing for `pause_s`. None: stop watching."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if pause_s is not None:
            loop = asyncio.get_running_loop()
            delivery = Delivery(self._transport, loop.time())
            self._timer = loop.call_later(CLOSING_S / CHECKS, self._check_progress, delivery, pause_s)

    def _check_progress(self, delivery: Delivery, pause_s: float) -> None:
        loop = asyncio.get_running_loop()
        delivery.update(loop.time())
        is_sending = self._is_full or delivery.unsent > 0
        if delivery.quiet_s < (pause_s if is_sending else CLOSING_S):
            self._timer = loop.call_later(CLOSING_S / CHECKS, self._check_progress, delivery, pause_s)
            return
        if is_sending:
            reset_on_close(self._transport)
        self.abort()

    @property
    def is_transferring(self) -> bool:
        return self._timer is not None

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(READ_BYTES)

    def connection_lost(self, error: Exception | None) -> None:
        self._watch(None)
        self._flow.close(is_complete=True)  # a reset may follow a close message, which must arrive

    def eof_received(self) -> None:
        self._watch(CLOSING_PAUSE_S)
        self._flow.close(is_complete=True)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._read.feed(data := bytes(self._buffer[:nbytes]))
        if data and not self._is_draining:
            self._flow.send(data)
        elif self._is_draining and self._read.is_finished and not self._transport.is_closing():
            self._transport.close()
        if self._flow.credit <= 0 and not self._is_closing:
            self._transport.pause_reading()

    def pause_writing(self) -> None:
        self._is_full = True
        if not self._is_closing:
            self._watch(STALLED_S)

    def resume_writing(self) -> None:
        self._is_full = False
        if not self._is_closing:
            self._watch(None)
            self._flow.return_credit()
