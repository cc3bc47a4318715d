# Messages to a local process, queued so that none is lost. Their socket (packets.py) has room for
# three large ones, and the other side may be busy for some milliseconds.
from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

from idunno.ipc.packets import Bytes

RETRY_S: Final = 0.005
WAITING_MAX: Final = 1_000
"""A side that leaves this many unread hangs. The oldest requests have timed out by then."""
Message = TypeVar("Message")


class Outbox(Generic[Message]):
    """`send` returns False if there is no room now."""

    def __init__(self, send: Callable[[Message, Sequence[Bytes]], bool], limit: int = WAITING_MAX) -> None:
        self._send = send
        self._waiting: deque[tuple[Message, Sequence[Bytes]]] = deque(maxlen=limit)
        self._timer: asyncio.TimerHandle | None = None

    def put(self, message: Message, data: Sequence[Bytes] = ()) -> None:
        """Send it as soon as there is room. The data must not change meanwhile."""
        if not self._waiting and self._send(message, data):
            return
        self._waiting.append((message, data))
        if self._timer is None:
            self.flush()

    def clear(self) -> None:
        """Drop the queued messages, because the other side has ended."""
        self._waiting.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def flush(self) -> None:
        """Send what has room now."""
        while self._waiting and self._send(*self._waiting[0]):
            self._waiting.popleft()
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RETRY_S, self._retry)

    def _retry(self) -> None:
        self._timer = None
        self.flush()
