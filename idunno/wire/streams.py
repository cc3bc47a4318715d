# The two ends of a stream of items, with flow control by credit.
#
# Rule 1: an item costs its bytes plus ITEM_OVERHEAD_BYTES. A sender never has more than
#         STREAM_CREDIT_BYTES of cost in progress that the reader has not taken. A peer that sends
#         more, or grants more, breaks the protocol (DecodeError).
# Rule 2: the reader gives credit back in eighths of the window. So a sender always gets at least
#         seven eighths of it. That is more than the largest item costs, so no item waits for ever.
# Rule 3: items that were received before an end or an error are handed out before it.
from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.errors import DecodeError, IdunnoError, InvalidArgument
from idunno.wire.calls import BODY_BYTES_MAX, HEADER_BYTES_MAX, STREAM_CREDIT_BYTES, Item
from idunno.wire.frames import frozen

ITEM_OVERHEAD_BYTES: Final = 128
"""The cost of an empty item. It is about what the item takes in memory here, so that empty ones are
bounded, too."""
_GIVE_BACK_BYTES: Final = STREAM_CREDIT_BYTES // 8

# Rule 2 depends on this:
assert HEADER_BYTES_MAX + BODY_BYTES_MAX + ITEM_OVERHEAD_BYTES <= STREAM_CREDIT_BYTES - _GIVE_BACK_BYTES


def cost(note: bytes, body: bytes | memoryview) -> int:
    return len(note) + len(body) + ITEM_OVERHEAD_BYTES


def frame_fits(header: bytes, body: bytes | memoryview) -> bool:
    return len(header) <= HEADER_BYTES_MAX and len(body) <= BODY_BYTES_MAX


def framed(what: str, header: bytes, body: Buffer) -> bytes | memoryview:
    """`body` as bytes that no code writes to. Raises InvalidArgument if a frame cannot carry it
    with `header`."""
    content = frozen(body)
    if not frame_fits(header, content):
        raise InvalidArgument(
            f"{what}: {len(header)} + {len(content)} bytes are too many for a frame, which has at "
            f"most {HEADER_BYTES_MAX} + {BODY_BYTES_MAX}; send larger content as a stream"
        )
    return content


class Inbox:
    """Items that were received and not taken yet. `credit(n)` is called when `n` bytes of cost may
    be sent again."""

    def __init__(self, credit: Callable[[int], None]) -> None:
        self.outstanding = 0  # cost received and not given back: at most STREAM_CREDIT_BYTES
        self._credit = credit
        self._items: deque[Item] = deque()
        self._taken = 0  # cost taken and not yet given back
        self._ended = self._dropping = False
        self._error: IdunnoError | None = None
        self._waiter: asyncio.Future[None] | None = None

    def put(self, note: bytes, body: bytes | memoryview) -> None:
        """An item has arrived. Raises DecodeError if there was no credit for it, or if it comes
        after the end."""
        if self._error is not None:
            return
        if self._ended:
            raise DecodeError("item after the end of its stream")
        size = cost(note, body)
        self.outstanding += size
        if self.outstanding > STREAM_CREDIT_BYTES:
            raise DecodeError(f"stream item of {len(note) + len(body)} bytes without credit")
        if self._dropping:
            self._give_back(size)
        else:
            self._items.append(Item(note, body))
            self._wake()

    def end(self) -> None:
        self._ended = True
        self._wake()

    def fail(self, error: IdunnoError) -> None:
        """No more items come, because of `error`. Does nothing after the end."""
        if not self._ended and self._error is None:
            self._error = error
            self._wake()

    def drop(self) -> None:
        """Drop the items that are there and those that still come. No reader will take them, but
        their sender must not wait."""
        self._dropping = True
        while self._items:
            item = self._items.popleft()
            self._give_back(cost(item.note, item.body))

    async def receive(self) -> Item | None:
        """The next item; None after the end. Raises the error given to fail(). One reader at a
        time."""
        while not self._items:
            if self._error is not None:
                raise self._error
            if self._ended:
                return None
            assert self._waiter is None, "two readers of one stream"
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        item = self._items.popleft()
        self._give_back(cost(item.note, item.body))
        return item

    def _give_back(self, size: int) -> None:
        self._taken += size
        if self._taken >= _GIVE_BACK_BYTES:
            given, self._taken = self._taken, 0
            self.outstanding -= given
            self._credit(given)

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


class Outbox:
    """The credit of a sender. One sender at a time keeps the order of its items."""

    def __init__(self) -> None:
        self._credit = STREAM_CREDIT_BYTES
        self._closed = False
        self._error: IdunnoError | None = None
        self._changed = asyncio.Event()  # set when credit comes, or it closes

    async def reserve(self, size: int) -> bool:
        """Wait for credit and take it. False: the reader wants no more items. Raises the error
        given to close()."""
        while True:
            if self._error is not None:
                raise self._error
            if self._closed:
                return False
            if self._credit >= size:
                self._credit -= size
                return True
            self._changed.clear()
            await self._changed.wait()

    def grant(self, size: int) -> None:
        """The reader gave credit back. Raises DecodeError if it gives back more than was taken."""
        if size < 0 or self._credit + size > STREAM_CREDIT_BYTES:
            raise DecodeError(f"credit of {size} bytes for a stream that lacks {STREAM_CREDIT_BYTES - self._credit}")
        self._credit += size
        self._changed.set()

    def close(self, error: IdunnoError | None) -> None:
        """No more items are to be sent. Senders get `error`. With None their items are dropped
        quietly."""
        if not self._closed:
            self._closed, self._error = True, error
            self._changed.set()
