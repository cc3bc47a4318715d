"""The connection of a stream. It begins at the secondary's node port, with a mark and a token, and
both nodes then pass it to their helpers, which encrypt it."""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import Unavailable
from idunno.base.ids import parse_address
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.wire.listening.shared_port import STREAM_MARK

TOKEN_BYTES: Final = 32
CONNECT_S: Final = 5.0
UNNAMED_MAX: Final = 32
"""Connections that have not sent their whole token yet. One more displaces the oldest."""


async def dial(address: str, token: bytes) -> socket.socket:
    """Raises Unavailable."""
    try:
        async with asyncio.timeout(CONNECT_S):
            *others, last = await asyncio.get_running_loop().getaddrinfo(
                *parse_address(address), type=socket.SOCK_STREAM
            )
            for family, *_, target in others:
                with suppress(OSError):  # the last one gives the reason
                    return await _connect(family, target, token)
            return await _connect(last[0], last[-1], token)
    except OSError as error:
        raise Unavailable(f"{address} takes no connection: {reason(error) or 'it took too long'}") from None


async def _connect(family: int, target: tuple[object, ...], token: bytes) -> socket.socket:
    loop = asyncio.get_running_loop()
    with socket.socket(family) as link:
        link.setblocking(False)
        await loop.sock_connect(link, target)
        await loop.sock_sendall(link, STREAM_MARK + token)
        return link.dup()


class Entrance:
    """Gives each connection to whoever has issued its token."""

    def __init__(self) -> None:
        self._expected: dict[bytes, Callable[[socket.socket], None]] = {}
        self._unnamed: list[asyncio.Task[None]] = []
        self._tasks = Tasks()

    def expect(self, take: Callable[[socket.socket], None]) -> bytes:
        """Returns the token for one connection, which `take` then owns."""
        token = secrets.token_bytes(TOKEN_BYTES)
        self._expected[token] = take
        return token

    def revoke(self, token: bytes) -> None:
        self._expected.pop(token, None)

    def enter(self, borrowed: socket.socket) -> None:
        """Raises OSError."""
        if not self._expected:
            return
        self._unnamed = [task for task in self._unnamed if not task.done()]
        if len(self._unnamed) >= UNNAMED_MAX:
            self._unnamed.pop(0).cancel()
        link = borrowed.dup()
        task = self._tasks.begin(self._admit(link), "connection of a volume's stream")
        task.add_done_callback(lambda _: link.close())
        self._unnamed.append(task)

    async def close(self) -> None:
        await self._tasks.end()

    async def _admit(self, link: socket.socket) -> None:
        token, loop = b"", asyncio.get_running_loop()
        link.setblocking(False)
        with suppress(OSError):  # a holder notices that, and tries again
            async with asyncio.timeout(CONNECT_S):
                while len(token) < TOKEN_BYTES and (piece := await loop.sock_recv(link, TOKEN_BYTES - len(token))):
                    token += piece
            if (take := self._expected.pop(token, None)) is not None:
                take(link.dup())
