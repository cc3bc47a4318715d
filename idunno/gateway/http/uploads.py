# A request body that its handler reads while it arrives.
#
# Rule 1: the connection is not read while BUFFER_BYTES wait, so a body of any size takes no more.
from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from idunno.base.errors import DecodeError

BUFFER_BYTES: Final = 1024 * 1024


class Upload:
    """`on_full` is called with whether the connection must wait for the reader."""

    def __init__(self, on_full: Callable[[bool], None] = lambda is_full: None) -> None:
        self._on_full, self._pieces, self._size = on_full, deque[memoryview](), 0
        self._is_complete: bool | None = None
        self._changed = asyncio.Event()

    @classmethod
    def of(cls, body: bytes) -> Upload:
        """For a body that has arrived already."""
        upload = cls()
        upload.add(body)
        upload.end(is_complete=True)
        return upload

    def add(self, piece: bytes) -> None:
        self._pieces += [memoryview(piece)] if piece else []
        self._size += len(piece)
        self._changed.set()
        if self._size >= BUFFER_BYTES:
            self._on_full(True)

    def end(self, *, is_complete: bool) -> None:
        self._is_complete, self._on_full = is_complete, lambda is_full: None
        self._changed.set()

    async def read(self, size: int) -> bytes:
        """At most `size` bytes, and none at the end. It always lets other tasks run. Raises
        DecodeError if the body is cut off, as it is at the connection's timeout."""
        await asyncio.sleep(0)
        while not self._pieces and self._is_complete is None:
            self._on_full(False)
            self._changed.clear()
            await self._changed.wait()
        if self._is_complete is False:
            raise DecodeError("the request is cut off")
        if not self._pieces:
            return b""
        piece = self._pieces.popleft()
        if len(piece) > size:
            self._pieces.appendleft(piece[size:])
        self._size -= min(size, len(piece))
        return bytes(piece[:size])
