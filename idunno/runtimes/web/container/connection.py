"""One HTTP/1.1 connection to a container's server. httptools parses the responses.

It uses its socket directly. A transport of asyncio stops reading when a write fails, and so would
lose the response of a server that refuses a large body.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

import httptools

from idunno.models.hosted.web import Headers
from idunno.runtimes.web.container.response_heads import repaired

Address: TypeAlias = tuple[str, int]
READ_BYTES: Final = 64 * 1024
BUFFER_BYTES: Final = 1024 * 1024
"""The limit on what is read ahead of the client. A response that counts as a row fits."""
HEAD_BYTES_MAX: Final = 128 * 1024
"""The limit on a response's bytes between two parts of its body: heads, and trailers."""
BACKOFF_FIRST_S: Final = 0.001
BACKOFF_MAX_S: Final = 0.02
_CONNECTED: Final = (0, errno.EISCONN)
_HAS_NO_ROOM: Final = (errno.EINPROGRESS, errno.EALREADY, errno.EADDRNOTAVAIL)
"""The server's backlog is full, or all ports of this side are taken."""


class Broken(Exception):
    """A response is missing or incomplete. The text completes "the app ..."."""


class Connection:
    """A connection with one request at a time. Its coroutines raise Broken."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._loop = connected, asyncio.get_running_loop()
        self._parser = self._new_parser()
        self._start = b""  # of a response, until its head is parsed
        self._changed = asyncio.Event()
        self._unsent: memoryview | None = None
        self._body = bytearray()
        self._head_bytes, self._error = 0, ""
        self._is_head = self._keeps_alive = self._is_paused = False
        self.status = 0
        self.headers: Headers = []
        self.is_complete = True
        self.is_framed = False  # else only the end of the connection ends the body
        self.was_reset = False
        self.may_upgrade = False  # a 101 is a valid response
        self.has_surplus = False  # bytes have followed a complete response
        self._loop.add_reader(connected.fileno(), self._on_readable)

    @property
    def is_reusable(self) -> bool:
        return self.is_complete and self._keeps_alive and self._unsent is None and not (self._error or self._body)

    async def ask(self, head: bytes, body: bytes = b"") -> None:
        """Send a request, and wait for the head of its response."""
        self.status, self.is_complete, self._head_bytes = 0, False, 0
        self._is_head = head.startswith(b"HEAD ")
        self._write(memoryview(head + body))
        if self._unsent:
            self._loop.add_writer(self._socket.fileno(), self._on_writable)
        await self._until(lambda: self.status > 0)

    async def write(self, data: bytes) -> None:
        """Send more of the request, after what is still unsent. If the server takes no more, this
        waits for the end of the connection."""
        await self._until(lambda: self._unsent is None and not self._error)
        self._write(memoryview(data))
        if self._unsent:
            self._loop.add_writer(self._socket.fileno(), self._on_writable)

    def detach(self) -> tuple[socket.socket, bytes]:
        """After a 101: the socket, which the caller closes, and the bytes after the head."""
        if self._error:
            raise Broken(self._error)
        self._end("has switched to a WebSocket")
        return self._socket, bytes(self._body)

    async def gather(self, timeout_s: float) -> None:
        """Wait for the rest of the body, for at most this long."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._until(lambda: self.is_complete or self._is_paused)

    async def wait_for_body(self) -> None:
        await self._until(lambda: self.is_complete or bool(self._body))

    def take(self) -> bytes:
        """The part of the body that has arrived since the last call."""
        part = bytes(self._body)
        self._body.clear()
        if self._is_paused and not self._error:
            self._is_paused = False
            self._loop.add_reader(self._socket.fileno(), self._on_readable)
        return part

    def hang_up(self) -> None:
        """Tell the server that its client has left, but go on reading."""
        self._keeps_alive = False
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    async def wait_closed(self) -> None:
        await self._until(lambda: bool(self._error))

    def close(self, error: str = "closed the connection") -> None:
        if not self._error:
            self._end(error)
            self._socket.close()

    def _end(self, error: str) -> None:
        self._error = error
        self._loop.remove_reader(self._socket.fileno())
        if self._unsent is not None:
            self._loop.remove_writer(self._socket.fileno())
        self._changed.set()
        del self._parser  # it refers to this object

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            if self._error:
                raise Broken(self._error)
            self._changed.clear()
            await self._changed.wait()

    def _write(self, data: memoryview) -> None:
        try:
            self._unsent = data[self._socket.send(data) :] or None
        except BlockingIOError:
            self._unsent = data
        except OSError:  # it may have responded all the same
            self._unsent = memoryview(b"")

    def _on_writable(self) -> None:
        if self._unsent:
            self._write(self._unsent)
        if not self._unsent:
            self._loop.remove_writer(self._socket.fileno())
            self._changed.set()

    def _on_readable(self) -> None:
        """Read all that has arrived: after a reset, uvloop calls no reader again."""
        while self._read() and not (self._error or self._is_paused or self.status == 101):
            pass

    def _read(self) -> bool:
        """Returns whether there was data, or the end."""
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return False
        except OSError:  # as from a server that closes without having read the body
            data, self.was_reset = b"", True
        if self.is_complete:  # more bytes would be taken for the next response
            self.has_surplus = bool(data)
            self.close()
        elif data:
            self._parse(data)
        elif self.status:
            self.is_complete = not self.is_framed and (self.status >= 300 or not self.was_reset)
            self.close("closed the connection in the middle of its response")
        else:
            self.close("closed the connection without a response")
        return True

    def _new_parser(self) -> httptools.HttpResponseParser:
        parser = httptools.HttpResponseParser(self)
        parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True)  # as browsers and curl
        return parser

    def _parse(self, data: bytes) -> None:
        if not self.status:
            self._start += data
        self._head_bytes += len(data)
        self._changed.set()
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            self._on_upgrade(data[upgrade.args[0] :])
        except httptools.HttpParserError:
            self._on_invalid()
        if self.is_complete or self._error:
            return
        # A server with Nagle's algorithm sends the rest only after our ACK, which would take 40 ms.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        if self._head_bytes > HEAD_BYTES_MAX:
            self.close(f"sent more than {HEAD_BYTES_MAX} bytes of headers")
        elif len(self._body) > BUFFER_BYTES:
            self._is_paused = True
            self._loop.remove_reader(self._socket.fileno())

    def _on_invalid(self) -> None:
        """A parser repeats its error for further bytes, so this runs until the head has ended."""
        start = repaired(self._start)
        if self._error or start == self._start:
            self.close("sent a response that is not valid HTTP/1.1")
        elif start is not None:
            self._parser, self._start, self._head_bytes = self._new_parser(), b"", 0
            self._parse(start)

    def _on_upgrade(self, rest: bytes) -> None:
        if self.may_upgrade and not self.status:
            self.status, self.is_complete = 101, True
            self._body += rest
            self._loop.remove_reader(self._socket.fileno())
        else:
            self.close("sent a response that is not valid HTTP/1.1")

    # -- called by httptools; an exception ends `feed_data` ----------------------------------------

    def on_message_begin(self) -> None:
        if self.is_complete:
            self.has_surplus = True
            raise Broken("sent a second response")
        self.headers, self.is_framed = [], False

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.status:  # else it is a trailer
            name = name.lower()
            self.headers.append((name, value.rstrip()))
            if name == b"content-length":
                self.is_framed = True
            elif name == b"transfer-encoding":
                self._on_codings(set(value.lower().replace(b",", b" ").split()))

    def _on_codings(self, codings: set[bytes]) -> None:
        """The header ends at this hop, so the client could not decode the body."""
        self.is_framed |= b"chunked" in codings
        if codings - {b"chunked", b"identity"}:
            self.close("sent a Transfer-Encoding other than chunked, where it should use Content-Encoding")
            raise Broken(self._error)

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if not 100 <= status <= 599:
            raise Broken("sent an invalid status")
        if status < 200:
            return
        self.status, self._keeps_alive = status, self._parser.should_keep_alive()
        self._start = b""
        if self._is_head or status in (204, 304):
            self.is_complete = self.is_framed = True
            self._keeps_alive = False  # some servers send a body all the same

    def on_body(self, body: bytes) -> None:
        if not self.is_complete:
            self._body += body
            self._head_bytes = 0

    def on_message_complete(self) -> None:
        self.is_complete = self.status > 0


async def connect(address: Address) -> Connection:
    """Wait until the server's backlog has room. The caller sets the deadline. Raises OSError.

    On loopback a handshake ends at once, or its SYN was dropped. The kernel would repeat that only
    after a second, so this tries a new socket.
    """
    backoff_s = BACKOFF_FIRST_S
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    while True:
        attempt = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            if await _connects_within(attempt, address, backoff_s):
                attempt.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return Connection(attempt)
        except BaseException:
            attempt.close()
            raise
        attempt.close()
        backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)


async def _connects_within(attempt: socket.socket, address: Address, wait_s: float) -> bool:
    code = attempt.connect_ex(address)
    if code == errno.EINPROGRESS:
        code = attempt.connect_ex(address)  # the outcome so far
    if code in _HAS_NO_ROOM:
        await asyncio.sleep(wait_s)
        code = attempt.connect_ex(address)
    if code in _CONNECTED or code in _HAS_NO_ROOM:
        return code in _CONNECTED
    raise OSError(code, os.strerror(code))
