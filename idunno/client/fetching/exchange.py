"""One HTTP request to a started container."""

from __future__ import annotations

import asyncio
from typing import Final

import httptools

from idunno.client.fetching.reaching import Streams
from idunno.client.fetching.start import Response
from idunno.models.fetched.warm import WarmRequest
from idunno.runtimes.web.container.response_heads import repaired

START_BYTES: Final = 4096
PIECE_BYTES: Final = 64 * 1024


class _Reader:
    """The callbacks of httptools."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.response = Response(0)
        self.is_framed = self.is_complete = False

    def on_header(self, name: bytes, value: bytes) -> None:
        self.is_framed |= name.lower() in (b"content-length", b"transfer-encoding")
        if name.lower() == b"location":
            self.response = self.response._replace(location=value.decode("latin-1"))

    def on_headers_complete(self) -> None:
        if (status := self.parser.get_status_code()) >= 200:
            self.response = self.response._replace(status=status)

    def on_body(self, piece: bytes) -> None:
        self.response = self.response._replace(start=(self.response.start + piece)[:START_BYTES])

    def on_message_complete(self) -> None:
        self.is_complete = bool(self.response.status)


async def exchange(streams: Streams, request: WarmRequest, *, reads_all: bool = True) -> Response:
    """Raises OSError."""
    (source, target), reader = streams, _Reader()
    target.write(_head(request) + request.body)
    piece = await _repaired_start(source)
    while piece:
        try:
            reader.parser.feed_data(piece)
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            if not reader.is_complete:
                raise ConnectionError("the response is not plain HTTP") from None
        if reader.is_complete or (reader.response.status and (request.method == "HEAD" or not reads_all)):
            return reader.response
        piece = await source.read(PIECE_BYTES)
    if reader.is_framed or not reader.response.status:
        raise ConnectionError("the server has closed the connection")
    return reader.response


async def _repaired_start(source: asyncio.StreamReader) -> bytes:
    """The response up to the end of its head at least, as a worker would accept it."""
    start = b""
    while len(start) < PIECE_BYTES and (piece := await source.read(PIECE_BYTES)):
        start += piece
        if (whole := repaired(start)) is not None:
            return whole
    return start


def _head(request: WarmRequest) -> bytes:
    headers = {"host": "localhost", "accept": "*/*", **request.headers, "connection": "close"}
    if request.body or request.method != "GET":
        headers["content-length"] = str(len(request.body))
    lines = [f"{request.method} {request.target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()
