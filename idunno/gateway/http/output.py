"""The sending side of a client's connection (decision 112).

Rule 1: data goes to the transport in pieces, and only while that has room. The rest is counted.
Rule 2: a connection ends only after the client has acknowledged all, or has taken nothing for
        PAUSE_S. A closed socket would answer its next byte with a reset, which drops the rest.
Rule 3: any other end is a reset, since many clients take an orderly one for the end of the body.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from idunno.base.sockets.delivery import Delivery, reset_on_close
from idunno.gateway.http import config
from idunno.gateway.http.memory import Account, Speedometer

if TYPE_CHECKING:
    from idunno.gateway.http.site import Site

PIECE_BYTES: Final = 32 * 1024
TRANSPORT_BYTES: Final = 224 * 1024
"""What the buffers of a full transport take, with those of TLS."""
FEW_BYTES: Final = 16 * 1024
"""So many are left to the kernel at a close. They are all on their way within a round trip."""
WINDOW_S: Final = 10.0
CROWDED_BYTES_PER_S: Final = 16_000
"""A slower reader without a key is dropped when others need its room."""
CROWDED: Final = "too many large responses wait for slow clients: try again later"


class Output:
    """The bytes between a connection and its client. Implements SlowClient.

    While it is not full, data of up to PIECE_BYTES may go to the transport directly.
    """

    def __init__(self, transport: asyncio.Transport, site: Site, delivery: Delivery) -> None:
        self._transport, self._site, self.delivery = transport, site, delivery
        self.is_full = False
        self.is_closing = False
        self.reserved = 0
        self._backlog: deque[bytes] = deque()
        self._backlog_bytes = self._offset = 0  # with those before the offset in its first item
        self._account, self._counted, self._is_keyless = site.memory.common.responses, 0, False
        self._speed: Speedometer | None = None
        self._linger_s: float | None = None  # set if the client may still be sending at the close
        self._has_ended = self._has_written = self._resets = False

    @property
    def is_sending(self) -> bool:
        """As of the last `check`, for the bytes that the transport has."""
        return self.is_full or self.delivery.unsent > 0

    def charge(self, account: Account, *, is_keyless: bool) -> None:
        """Count what waits there, from now on."""
        self._is_keyless = is_keyless
        if account is not self._account:
            before, self._account = self._account, account
            before.slow.pop(self, None)
            account.add(self._counted)
            before.free(self._counted)

    def reserve(self, size: int) -> None:
        """Count at least so many bytes."""
        self.reserved = size
        self._recount()

    def write(self, data: bytes) -> None:
        self._has_written = True
        if self._transport.is_closing():
            return
        if self.is_full or len(data) > PIECE_BYTES:
            self._backlog.append(data)
            self._backlog_bytes += len(data)
            self._send()
        else:
            self._transport.write(data)

    def on_pause(self) -> None:
        self.is_full = True
        self._recount()

    def on_resume(self) -> None:
        self.is_full, self.delivery.since = False, self._site.now
        self._send()

    def reset_unless_closed(self) -> None:
        """For a body that ends with its connection, in case this process dies."""
        self._resets = True
        reset_on_close(self._transport)

    def close(self, linger_s: float | None = None) -> None:
        """End the connection after its last byte. `linger_s`: for a client that still sends."""
        if not self.is_closing:
            self.is_closing, self._linger_s = True, linger_s
            self._send()

    def drop(self) -> None:
        reset_on_close(self._transport)
        self._transport.abort()
        self.release()

    def release(self) -> None:
        """The connection has ended, or belongs to another protocol."""
        self._backlog.clear()
        self.is_full, self._backlog_bytes, self._offset = False, 0, 0
        self._account.slow.pop(self, None)
        self.reserve(0)

    def check(self, *, is_due: bool) -> None:
        """Measure the progress, and end the connection if that is due. Called periodically.
        `is_due`: data has gone to the transport directly, or the client's close would go unread."""
        delivery = self.delivery
        if not (is_due or self._has_written or self.is_closing or self.is_sending):
            return
        self._has_written = False
        delivery.update(self._site.now)
        if delivery.has_left or (self.is_sending and delivery.quiet_s > config.PAUSE_S):
            self.drop()
        elif self._has_ended and not self.is_sending and delivery.quiet_s > (self._linger_s or config.LINGER_S):
            self._transport.abort()
        else:
            self._note_speed()

    def _note_speed(self) -> None:
        self._account.slow.pop(self, None)
        if not (self._is_keyless and self._counted and self.is_sending):
            self._speed = None
            return
        now, total = self._site.now, self.delivery.acknowledged
        self._speed = self._speed or Speedometer(WINDOW_S, now, total)
        if (bytes_per_s := self._speed.measure(now, total)) < CROWDED_BYTES_PER_S:
            self._account.slow[self] = bytes_per_s

    def _send(self) -> None:
        backlog = self._backlog
        while backlog and not self.is_full and not self._transport.is_closing():
            start, data = self._offset, backlog[0]
            self._offset += PIECE_BYTES
            if self._offset >= len(data):
                backlog.popleft()
                self._backlog_bytes, self._offset = self._backlog_bytes - len(data), 0
            self._transport.write(data[start : start + PIECE_BYTES])  # a view would keep all of it
        self._recount()
        if self.is_closing and not backlog and not self._has_ended:
            self._end()

    def _end(self) -> None:
        transport = self._transport
        self._has_ended, self.delivery.since = True, self._site.now
        if transport.is_closing():
            return
        if self._resets:
            reset_on_close(transport, resets=False)
        if not transport.can_write_eof():  # TLS reads on after its close, until the client's
            transport.close()
            return
        self.delivery.update(self._site.now)
        if self._linger_s is None and self.delivery.unsent <= FEW_BYTES:
            transport.close()
            return
        with suppress(OSError):  # the client has left, which the next check finds
            transport.write_eof()

    def _recount(self) -> None:
        counted = max(self.reserved, self._backlog_bytes + TRANSPORT_BYTES * self.is_full)
        more, self._counted = counted - self._counted, counted
        if more > 0:
            self._account.add(more)
        elif more:
            self._account.free(-more)
