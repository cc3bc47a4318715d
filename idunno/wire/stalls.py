"""Tells a stalled stream from one that waits in the queue of a slow connection (decision 117)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from types import TracebackType
from typing import Final

CHECK_S: Final = 0.5
"""Between a wait's looks at its connection, and between receipts. Shorter waits send nothing."""
MOVED_BYTES: Final = 16 * 1024
"""One TLS record. Less than this does not count as movement."""
STILL_S: Final = 3.0
"""A queue counts as moving for so long after the last movement: 5 kB/s are enough."""

RECEIPT: Final = b"\x00"
ECHO: Final = b"\x01"
ECHO_REPLY: Final = b"\x02"
"""The headers of the credit frames for request 0."""


class Traffic:
    """What one side knows of the movement on its connection. `send` sends a header at once, and
    `send_in_turn` after the senders that wait."""

    def __init__(self, send: Callable[[bytes], None], send_in_turn: Callable[[bytes], None]) -> None:
        self.moved_s = -math.inf
        """The loop time when data last arrived, on either side."""
        self.is_reading = True
        """Otherwise receipts wait unread."""
        self._send, self._send_in_turn = send, send_in_turn
        self._now_s = asyncio.get_running_loop().time
        self._uncounted_bytes = 0
        self._receipt_s = -math.inf
        self._echo_s: float | None = None  # when the echo that is under way was begun
        # The hashes of the tracked messages that may be on their way, before and after that echo.
        self._before_echo: set[int] = set()
        self._after_echo: set[int] = set()

    def received(self, count: int) -> None:
        self._uncounted_bytes += count
        if self._uncounted_bytes >= MOVED_BYTES:
            self._uncounted_bytes, self.moved_s = 0, self._now_s()
            if self.moved_s >= self._receipt_s + CHECK_S:
                self._receipt_s = self.moved_s
                self._send(RECEIPT)

    def moved(self) -> None:
        self.moved_s = self._now_s()

    def heard(self, header: bytes) -> None:
        if header == RECEIPT:
            self.moved()
        elif header == ECHO:
            self._send_in_turn(ECHO_REPLY)
        elif header == ECHO_REPLY:
            self._echo_s, self._before_echo = None, set()
            if self._after_echo:
                self._begin_echo()

    def track(self, message: int) -> None:
        """Remember the hash of a message that was just sent, until it has arrived."""
        self._after_echo.add(message)
        self._begin_echo()

    def is_under_way(self, message: int) -> bool:
        return message in self._before_echo or message in self._after_echo

    def has_moving_queue(self) -> bool:
        """Whether an echo is held up by data that moves. Sends one if none is under way."""
        echo_s, now_s = self._begin_echo(), self._now_s()
        is_moving = now_s - self.moved_s < STILL_S or not self.is_reading
        return is_moving and now_s - echo_s >= CHECK_S / 2

    def _begin_echo(self) -> float:
        """Returns when the echo was begun, which is earlier if one is under way."""
        if self._echo_s is None:
            self._echo_s = self._now_s()
            self._before_echo, self._after_echo = self._after_echo, set()
            self._send_in_turn(ECHO)
        return self._echo_s


class StallTimeout:
    """An `asyncio.timeout` that leaves out the time in a connection's moving queue.

    `traffic` returns None while there is no connection, and within one process. `on_stall` is
    called when the time is over.
    """

    def __init__(
        self, limit_s: float, traffic: Callable[[], Traffic | None], on_stall: Callable[[], None] = lambda: None
    ) -> None:
        self._limit_s, self._traffic, self._on_stall = limit_s, traffic, on_stall
        self._loop = asyncio.get_running_loop()
        self._timeout = asyncio.timeout(None)
        self._began_s = self._checked_s = self._loop.time()
        self._queued_s = 0.0

    async def __aenter__(self) -> StallTimeout:
        await self._timeout.__aenter__()
        self._timer = self._loop.call_later(min(CHECK_S, self._limit_s), self._check)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._timer.cancel()
        await self._timeout.__aexit__(kind, error, trace)

    def restart(self, limit_s: float | None = None) -> None:
        """Count from now, with another limit if one is given."""
        self._began_s = self._checked_s = self._loop.time()
        self._queued_s = 0.0
        self._limit_s = limit_s or self._limit_s

    def extend(self, more_s: float) -> None:
        self._began_s += more_s

    def _check(self) -> None:
        now_s, traffic = self._loop.time(), self._traffic()
        if traffic is not None and traffic.has_moving_queue():
            self._queued_s += now_s - self._checked_s
        self._checked_s = now_s
        still_since_s = self._began_s if traffic is None else max(self._began_s, traffic.moved_s)
        left_s = min(self._began_s + self._queued_s, still_since_s) + self._limit_s - now_s
        if left_s > 0.001:  # a loop may round a timer down
            self._timer = self._loop.call_later(min(CHECK_S, left_s), self._check)
        else:
            self._timeout.reschedule(now_s)
            self._on_stall()
