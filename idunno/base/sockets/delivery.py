"""How far the bytes that were written to a transport have got (decision 112).

A transport's buffer does not tell: TLS has a second transport below it, and the kernel holds
megabytes more. So progress is what the peer has acknowledged.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from contextlib import suppress
from typing import Final

KEEPALIVE_S: Final = 30
"""With the kernel's nine probes, a lost peer is noticed within two minutes."""
_TCP_INFO: Final = struct.Struct("=B15xI4xI92xQ16xI")
"""Of `struct tcp_info`: state, snd_mss, unacked, bytes_acked and notsent_bytes."""
_CLOSE, _CLOSE_WAIT = 7, 8
_TCP_NOTSENT_LOWAT: Final = 25  # Python lacks it if it was built with old headers


class Delivery:
    """The state of a transport's bytes at the last `update`. Times are the caller's."""

    __slots__ = ("_buffered", "_transport", "acknowledged", "checked_at", "has_left", "since", "unsent")

    def __init__(self, transport: asyncio.Transport, now: float) -> None:
        self._transport = transport
        self.unsent = self.acknowledged = self._buffered = 0
        self.since = self.checked_at = now  # since then no byte has left, nor has one begun to wait
        self.has_left = False  # the peer can read nothing more

    def update(self, now: float) -> None:
        was_waiting, buffered, acknowledged = self.unsent > 0, self._buffered, self.acknowledged
        self._read()
        has_moved = self.acknowledged != acknowledged or self._buffered < buffered
        if has_moved or was_waiting != (self.unsent > 0):
            self.since = now
        self.checked_at = now

    @property
    def quiet_s(self) -> float:
        return self.checked_at - self.since

    def _read(self) -> None:
        self.unsent = self._buffered = self._transport.get_write_buffer_size()
        if (found := self._transport.get_extra_info("socket")) is None:
            return
        with suppress(OSError, ValueError):  # it is closed already, or not TCP
            info = found.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size).ljust(_TCP_INFO.size, b"\0")
            state, segment_bytes, segments, self.acknowledged, queued = _TCP_INFO.unpack(info)
            self.unsent += queued + segments * segment_bytes
            has_no_half_close = not self._transport.can_write_eof()
            self.has_left = state == _CLOSE or (state == _CLOSE_WAIT and has_no_half_close)


def keep_alive(transport: asyncio.BaseTransport) -> None:
    """Have the kernel notice a peer that vanishes while nothing is sent."""
    _set_option(transport, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    _set_option(transport, socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
    _set_option(transport, socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_S // 3)


def reset_on_close(transport: asyncio.BaseTransport, *, resets: bool = True) -> None:
    """Whether the peer gets an error in place of an orderly end, also if this process dies."""
    _set_option(transport, socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))


def limit_queue(transport: asyncio.BaseTransport, size: int) -> None:
    """The kernel takes only about so many bytes that it cannot send yet."""
    _set_option(transport, socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size)


def _set_option(transport: asyncio.BaseTransport, level: int, option: int, value: int | bytes) -> None:
    if (found := transport.get_extra_info("socket")) is not None:
        with suppress(OSError, ValueError):  # it is closed already, or not TCP
            found.setsockopt(level, option, value)
