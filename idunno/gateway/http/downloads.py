# A response of any size, sent no faster than its client reads.
#
# Rule 1: the response ends properly only if it is complete. Otherwise its connection is broken.
# Rule 2: its headers wait for the first bytes, so that an early error is an ordinary response.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from idunno.base.errors import Cancelled, InvalidArgument
from idunno.gateway.http.heads import HTTP_1_0
from idunno.gateway.http.request import Request

PIECE_BYTES: Final = 128 * 1024
"""Converted and sent in one turn of the loop: about a millisecond."""
CONTENT_TYPE: Final = b"application/octet-stream"

type Send = Callable[[bytes], Awaitable[None]]
"""Raises Cancelled if the client has left. The connection's timeout limits its wait."""


@contextmanager
def sending(request: Request, headers: bytes = b"") -> Iterator[Send]:
    """Raises InvalidArgument."""
    if HTTP_1_0 in request.headers:
        raise InvalidArgument("over HTTP/1.0 a broken download would look complete: use HTTP/1.1")
    room, has_begun = asyncio.Event(), False

    def begin() -> None:
        nonlocal has_begun
        if not has_begun:
            request.begin_stream(CONTENT_TYPE, headers)
            has_begun = True

    async def send(piece: bytes) -> None:
        room.clear()
        if piece and not request.is_over:
            begin()
            if not request.stream(piece):
                await room.wait()
        await asyncio.sleep(0)
        if request.is_over:
            raise Cancelled("the client has left")

    request.on_disconnect = request.on_drain = room.set
    try:
        yield send
        begin()
        request.end_stream()
    finally:
        if has_begun and not request.is_over:
            request.break_stream()
