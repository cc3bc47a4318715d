"""A TLS port that also takes the connections of gateways (decision 17).

A gateway sends GATEWAY_MARK before its own handshake. Its connection is then passed on as a socket,
so none of its traffic goes through this process. The stream of a volume begins with STREAM_MARK.
"""

from __future__ import annotations

import asyncio
import logging
import resource
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, cast

from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.wire.listening.strangers import address_of, to_displace

log = logging.getLogger("idunno.wire")

GATEWAY_MARK: Final = b"\x01"
"""No TLS handshake or HTTP request begins with it."""
STREAM_MARK: Final = b"\x02"


class SharedPort(asyncio.Protocol):
    """The protocol of all new connections at the port, which sorts them by their first byte.

    `serve` gets a socket that nothing has been read from, and owns it. One of `takers` borrows a
    socket that begins with its mark. A connection that is silent for `timeout_s` is closed. Beyond
    `pending_max` connections that are silent or in their handshake, each new one displaces another.
    """

    def __init__(
        self,
        serve: Callable[[socket.socket], Awaitable[object]],
        takers: Mapping[bytes, Callable[[socket.socket], None]],
        timeout_s: float,
        pending_max: int,
    ) -> None:
        self._serve, self._takers, self._timeout_s = serve, takers, timeout_s
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}
        self._handshakes = Tasks()
        self._pending: dict[socket.socket, str] = {}  # with their addresses, oldest first
        files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        # Under a low limit, strangers must not take the descriptors that the node needs.
        self._pending_max = pending_max if files_max == resource.RLIM_INFINITY else min(pending_max, files_max // 4)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Take the socket from its transport, which cannot read a byte without consuming it."""
        address = address_of(transport)
        try:
            connection = transport.get_extra_info("socket").dup()
        except OSError as error:
            log.debug("connection not accepted", extra={"error": reason(error)})
            return
        finally:
            cast(asyncio.Transport, transport).abort()
        if len(self._pending) >= self._pending_max:
            self._make_room(address)
        self._pending[connection] = address
        loop = asyncio.get_running_loop()
        self._silent[connection] = loop.call_later(self._timeout_s, self._drop, connection)
        loop.add_reader(connection.fileno(), self._sort, connection)

    async def close(self) -> None:
        for connection in list(self._silent):
            self._drop(connection)
        await self._handshakes.end()

    def _make_room(self, newcomer: str) -> None:
        displaced = to_displace(self._pending, newcomer)
        assert displaced is not None  # none is busy
        del self._pending[displaced]
        try:
            # Not closed, because a transport may own it. Whichever reads it finds its end.
            displaced.shutdown(socket.SHUT_RDWR)
        except OSError as error:
            log.debug("connection lost before it was displaced", extra={"error": reason(error)})

    def _sort(self, connection: socket.socket) -> None:
        self._stop_waiting(connection)
        try:
            first = connection.recv(1, socket.MSG_PEEK)
            if first in self._takers:
                connection.recv(1)
                self._takers[first](connection)
            elif first:
                self._handshakes.begin(self._shake_hands(connection), "handshake")
                return
        except OSError as error:
            log.debug("connection lost before its handshake", extra={"error": reason(error)})
        self._close(connection)

    async def _shake_hands(self, connection: socket.socket) -> None:
        try:
            await self._serve(connection)
        except OSError as error:
            log.debug("handshake failed", extra={"error": reason(error)})
        finally:
            self._pending.pop(connection, None)

    def _drop(self, connection: socket.socket) -> None:
        self._stop_waiting(connection)
        self._close(connection)

    def _close(self, connection: socket.socket) -> None:
        self._pending.pop(connection, None)
        connection.close()

    def _stop_waiting(self, connection: socket.socket) -> None:
        self._silent.pop(connection).cancel()
        asyncio.get_running_loop().remove_reader(connection.fileno())
