"""A GET over TLS that reads its socket only as fast as it is told to.

asyncio's own TLS reads far ahead, and a thread for each of 1,000 clients would starve the servers.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from contextlib import suppress

import blake3
import httptools

from bench.apps.edge.node import small_socket

SLOW_BYTES_PER_S = 16_384
FAST_BYTES = 262_144


class Download:
    """`status` and `digest` are the response's, once `run` has returned."""

    def __init__(self, host: str, trust: ssl.SSLContext) -> None:
        self._host, self._loop = host, asyncio.get_running_loop()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = trust.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._parser, self._is_complete = httptools.HttpResponseParser(self), False
        self.status, self.digest = 0, blake3.blake3()

    async def run(self, port: int, path: str, hurries_at: float) -> None:
        """Raises OSError if the response is cut."""
        with small_socket() as raw:
            raw.setblocking(False)
            await self._loop.sock_connect(raw, ("127.0.0.1", port))
            await self._shake_hands(raw)
            self._tls.write(f"GET {path} HTTP/1.1\r\nHost: {self._host}\r\n\r\n".encode())
            await self._loop.sock_sendall(raw, self._outgoing.read())
            while not self._is_complete:
                is_slow = time.monotonic() < hurries_at
                await asyncio.sleep(1 if is_slow else 0)
                await self._receive(raw, SLOW_BYTES_PER_S if is_slow else FAST_BYTES)
                self._parse()

    async def _shake_hands(self, raw: socket.socket) -> None:
        while True:
            with suppress(ssl.SSLWantReadError):
                return self._tls.do_handshake()
            await self._loop.sock_sendall(raw, self._outgoing.read())
            await self._receive(raw, FAST_BYTES)

    async def _receive(self, raw: socket.socket, size: int) -> None:
        if not (data := await self._loop.sock_recv(raw, size)):
            raise ConnectionError("the server has closed the connection")
        self._incoming.write(data)

    def _parse(self) -> None:
        with suppress(ssl.SSLWantReadError):
            while data := self._tls.read(16_384):
                self._parser.feed_data(data)

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()

    def on_body(self, part: bytes) -> None:
        self.digest.update(part)

    def on_message_complete(self) -> None:
        self._is_complete = True
