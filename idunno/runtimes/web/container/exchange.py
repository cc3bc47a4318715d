"""Passes one request to a container's server, and its response back.

Rule 1: a server may close a kept connection at any time, and nothing shows whether it has run the
        request that was on its way. So only a request that may be repeated uses one.
Rule 2: a failure is reported only if the server has survived it. Else the runner ends first, so
        that gateways and jobs repeat what they may.
Rule 3: a request is not sent once its client has left.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import WebRequest, is_declared
from idunno.runner.interface.web import UPGRADE, HasLeft, Receive, Send
from idunno.runtimes.web.container.connection import Broken, Connection
from idunno.runtimes.web.container.headers import announced_length, request_head, with_public_location
from idunno.runtimes.web.container.pool import Pool

ATTEMPTS_MAX: Final = 2
"""For the declared route, on new connections. One of the server's workers may have died."""
WATCH_AFTER_S: Final = 0.1
"""Most requests end sooner, and need no task that waits for their client to leave."""
GATHER_JSON_S: Final = 1.0
GATHER_S: Final = 0.02
"""How long the declared route's body is held back for its rest. Many servers send all in chunks,
but only a whole response can be repeated, and counts as a row."""


@dataclass(frozen=True, slots=True)
class Server:
    """A container's server, as its exchanges need it."""

    pool: Pool
    port: int
    route: str
    overdue_s: float  # a request that loses its client after so long has timed out at the gateway


class Exchange:
    """One request, with ASGI's `receive` and `send`."""

    def __init__(self, server: Server, request: WebRequest, receive: Receive, send: Send, has_left: HasLeft) -> None:
        self._server, self._pool = server, server.pool
        self._request, self._receive, self._send = request, receive, send
        self._has_left = has_left
        self._may_repeat = is_declared(request, server.route)
        self._began_s = time.monotonic()
        self._watch: asyncio.TimerHandle | asyncio.Task[None]
        self._has_begun = self._is_abandoned = False

    async def run(self) -> None:
        """Raises ModelFailed."""
        if self._has_left():
            return
        body = b"" if self._request.tunnel == "upload" else (await self._receive()).get("body", b"")
        head = request_head(self._request, len(body), keeps_alive=self._may_repeat)
        try:
            await self._run_attempts(head, body)
        except Broken as error:
            if not self._is_abandoned:
                raise ModelFailed(f"the app {error}") from None

    async def _run_attempts(self, head: bytes, body: bytes) -> None:
        kept = self._pool.take_idle() if self._may_repeat else None
        attempts_left = ATTEMPTS_MAX if self._may_repeat else 1
        while True:
            connection = kept or await self._pool.open()
            if self._has_left():  # while the port was closed, or its backlog full
                self._pool.discard(connection)
                return None
            try:
                return await self._attempt(connection, head, body)
            except Broken:
                if self._is_abandoned:
                    raise
                if kept is None or self._has_begun:
                    attempts_left -= 1
                    await self._pool.has_survived()
                if self._has_begun or not attempts_left:
                    raise
            kept = None

    async def _attempt(self, connection: Connection, head: bytes, body: bytes) -> None:
        self._watch = asyncio.get_running_loop().call_later(WATCH_AFTER_S, self._begin_watch, connection)
        try:
            await connection.ask(head, body)
            self._pool.on_response(connection)
            if self._may_repeat and not connection.is_complete and not self._is_abandoned:
                await _gather(connection)
            await self._pass_response(connection)
        finally:
            self._watch.cancel()
            # Servers often close after an error, and may not have read the body.
            if self._may_repeat and connection.status < 300:
                self._pool.keep(connection)
            else:
                self._pool.discard(connection)

    async def _pass_response(self, connection: Connection) -> None:
        part, is_last = await self._take_part(connection)
        headers = connection.headers
        if connection.status != 200:
            headers = with_public_location(headers, self._request, self._server.port)
        self._has_begun = True
        await self._send({"type": "http.response.start", "status": connection.status, "headers": headers})
        while not is_last:
            if self._is_abandoned:
                return
            if part:
                await self._send({"type": "http.response.body", "body": part, "more_body": True})
            await connection.wait_for_body()
            part, is_last = await self._take_part(connection)
        await self._send({"type": "http.response.body", "body": part})

    async def _take_part(self, connection: Connection) -> tuple[bytes, bool]:
        """A body without a length also ends when its server is killed."""
        if connection.is_complete and not connection.is_framed and not await self._pool.has_survived():
            raise Broken("ended in the middle of its response")
        return connection.take(), connection.is_complete

    def _begin_watch(self, connection: Connection) -> None:
        self._watch = asyncio.create_task(self._pass_disconnect(connection))

    async def _pass_disconnect(self, connection: Connection) -> None:
        """An unanswered request stays open, so that a hung app runs into the runner's timeout."""
        await self._receive()
        self._is_abandoned = True
        if connection.status:
            connection.close()
        elif time.monotonic() - self._began_s < self._server.overdue_s:
            connection.hang_up()


class UploadExchange(Exchange):
    """A request whose body is sent while it arrives. The response may begin at any time."""

    def _begin_watch(self, connection: Connection) -> None:
        self._watch = asyncio.create_task(self._pass_body(connection))

    async def _pass_body(self, connection: Connection) -> None:
        is_chunked, has_more = not announced_length(self._request), True
        with suppress(Broken):  # reading the response shows why
            while has_more:
                message = await self._receive()
                piece, has_more = message["body"], message["more_body"]  # only the last one is empty
                await connection.write(b"%x\r\n%b\r\n" % (len(piece), piece) if is_chunked else piece)
            self._began_s = time.monotonic()
            await self._pass_disconnect(connection)


class SocketExchange(Exchange):
    """A WebSocket's handshake. It ends with the 101, and gives its connection away."""

    async def _attempt(self, connection: Connection, head: bytes, body: bytes) -> None:
        connection.may_upgrade = True
        await super()._attempt(connection, head, body)

    async def _pass_response(self, connection: Connection) -> None:
        if connection.status != 101:
            await super()._pass_response(connection)
            return
        connected, received = connection.detach()
        await self._send({"type": UPGRADE, "headers": connection.headers, "socket": connected, "received": received})


EXCHANGES: Final = {"": Exchange, "upload": UploadExchange, "socket": SocketExchange}
"""By a request's `tunnel`."""


async def _gather(connection: Connection) -> None:
    content_type = dict(connection.headers).get(b"content-type", b"")
    if not content_type.startswith(b"text/event-stream"):
        await connection.wait_for_body()
        if not connection.is_complete:
            is_json = content_type.partition(b";")[0] == b"application/json"
            await connection.gather(GATHER_JSON_S if is_json else GATHER_S)
