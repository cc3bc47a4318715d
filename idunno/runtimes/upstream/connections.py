# HTTP/1.1 connections to one server. httptools parses the responses.
#
# Rule 1: a connection is reused only after a complete response. Any other is closed at once, which
#         is how a server learns that its request is cancelled.
# Rule 2: no error has the server's address in it.
from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, cast

import httptools

from idunno.base.tasks import is_set_within
from idunno.models.kinds.upstream import CA_VARIABLE, Address

CONNECT_S: Final = 5.0
IDLE_S: Final = 4.0
"""vLLM and llama-server close an idle connection after 5 s."""
BUFFER_BYTES: Final = 256 * 1024
"""The limit on a response's head, and on what is read ahead of its reader."""
KEEPALIVE: Final = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3, "TCP_USER_TIMEOUT": 20_000}
"""A machine that has lost power is noticed after 20 s, while a working one may stay silent."""


class Broken(Exception):
    """Its text completes "the server ..."."""


class Silent(Broken):
    """The server may still be working on the request."""


class Connection(asyncio.Protocol):
    """`silence_s`: the timeout of each read. Its coroutines raise Broken."""

    def __init__(self, silence_s: float) -> None:
        self._silence_s, self._arrived = silence_s, asyncio.Event()
        self._error, self._body, self._received = "", bytearray(), 0
        self._is_complete, self._keeps_alive, self._is_framed = True, False, False
        self.status, self.content_type = 0, ""

    @property
    def is_reusable(self) -> bool:
        is_open = not self._transport.is_closing() and not self._transport.get_write_buffer_size()
        return is_open and self._is_complete and self._keeps_alive and not self._body

    @property
    def was_stale(self) -> bool:
        """Whether it was closed before any byte of the response."""
        return bool(self._error) and not self._received

    async def send(self, head: bytes, body: bytes) -> None:
        """Returns when the head of the response has arrived."""
        self._parser, self._is_complete, self._received = httptools.HttpResponseParser(self), False, 0
        self.status = 0
        self._transport.writelines([head, body] if body else [head])
        await self._until(lambda: self.status > 0)

    async def read(self) -> bytes:
        """The next part of the body; b"" at its end."""
        await self._until(lambda: bool(self._body) or self._is_complete)
        part, self._body = bytes(self._body), bytearray()
        if not self._transport.is_closing():
            self._transport.resume_reading()
        return part

    def close(self, error: str = "closed the connection") -> None:
        self._error = self._error or error
        self._transport.abort()
        self._arrived.set()

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            if self._error:
                raise Broken(self._error)
            self._arrived.clear()
            if not await is_set_within(self._arrived, self._silence_s):
                raise Silent(f"was silent for {self._silence_s:g} s")

    # -- called by asyncio and httptools -----------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, raw = cast("asyncio.Transport", transport), transport.get_extra_info("socket")
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name in KEEPALIVE.keys() & vars(socket).keys():
            raw.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), KEEPALIVE[name])

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_complete |= self.status > 0 and not (self._is_framed or self._error or exc)
        self._error = self._error or "closed the connection"
        self._arrived.set()

    def data_received(self, data: bytes) -> None:
        if self._is_complete:  # it would be taken for the response to the next request
            return self.close()
        self._received += len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            return self.close("does not respond in HTTP")
        if not self.status and self._received > BUFFER_BYTES:
            return self.close("sent headers without end")
        if len(self._body) > BUFFER_BYTES:
            self._transport.pause_reading()
        return self._arrived.set()

    def on_message_begin(self) -> None:
        if self._is_complete:
            raise Broken("sent a second response")  # this ends `feed_data`
        self._is_framed, self.content_type = False, ""

    def on_header(self, name: bytes, value: bytes) -> None:
        self._is_framed |= name.lower() in (b"content-length", b"transfer-encoding")
        if name.lower() == b"content-type":
            self.content_type = value.decode("latin-1").partition(";")[0].strip().lower()

    def on_headers_complete(self) -> None:
        if (status := self._parser.get_status_code()) >= 200:
            self.status, self._keeps_alive = status, self._parser.should_keep_alive()

    def on_body(self, body: bytes) -> None:
        self._body += body

    def on_message_complete(self) -> None:
        self._is_complete = self.status > 0


class Connections:
    """Those to one server. `tls` is needed for an https address."""

    def __init__(self, address: Address, key: str, tls: ssl.SSLContext | None, silence_s: float) -> None:
        self._address, self._tls, self._silence_s = address, tls if address.is_tls else None, silence_s
        self._headers = f"Host: {address.authority}\r\nUser-Agent: idunno\r\nAccept-Encoding: identity\r\n"
        self._headers += f"Authorization: Bearer {key}\r\n" if key else ""
        self._idle: dict[Connection, asyncio.TimerHandle] = {}

    @asynccontextmanager
    async def request(self, path: str, body: bytes = b"", content_type: str = "") -> AsyncIterator[Connection]:
        """Enters when the response has begun. Without a body it is a GET. Raises Broken."""
        head = f"{'POST' if body else 'GET'} {self._address.path}/{path} HTTP/1.1\r\n{self._headers}"
        head += f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n\r\n" if body else "\r\n"
        reused = self._take_idle()
        connection = reused or await self._connect()
        try:
            try:
                await connection.send(head.encode(), body)
            except Broken:
                if reused is None or not reused.was_stale:
                    raise
                connection = await self._connect()
                await connection.send(head.encode(), body)
            yield connection
        finally:
            if connection.is_reusable:
                self._idle[connection] = asyncio.get_running_loop().call_later(IDLE_S, self._expire, connection)
            else:
                connection.close()

    def _take_idle(self) -> Connection | None:
        while self._idle:
            connection, timer = self._idle.popitem()
            timer.cancel()
            if connection.is_reusable:
                return connection
        return None

    def _expire(self, connection: Connection) -> None:
        del self._idle[connection]
        connection.close()

    async def _connect(self) -> Connection:
        loop, host, port = asyncio.get_running_loop(), self._address.host, self._address.port
        try:
            async with asyncio.timeout(CONNECT_S):
                return (await loop.create_connection(lambda: Connection(self._silence_s), host, port, ssl=self._tls))[1]
        except (OSError, UnicodeError) as error:
            raise Broken(f"is unreachable ({_reason(error)})") from None


def _reason(error: OSError | UnicodeError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        if "mismatch" in error.verify_message:
            return "its certificate is for another host"
        return f"its certificate is not trusted: {error.verify_message}; {CA_VARIABLE} adds a CA"
    if isinstance(error, ssl.SSLError):
        return "the TLS handshake failed; it may speak plain HTTP"
    if isinstance(error, socket.gaierror | UnicodeError):
        return "its host name is not known"
    if isinstance(error, TimeoutError):
        return f"no connection within {CONNECT_S:g} s"
    return os.strerror(error.errno).lower() if error.errno else "the connection failed"
