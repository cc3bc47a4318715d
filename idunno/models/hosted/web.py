"""A request to a web app, as the gateway passes it to the app's process."""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, Literal, TypeAlias
from urllib.parse import quote

import msgspec

WEB: Final = "web"
"""The kind of a version that is an ASGI or WSGI app."""
BODY_BYTES_MAX: Final = 64 * 1024 * 1024
REQUESTS_MAX: Final = 1_024
"""The limit on open requests in a process, with those whose background tasks still run."""
ROW_BYTES_MAX: Final = 1024 * 1024
"""Larger bodies are not sampled or compared: all other requests wait while they are parsed."""
EVENT_BYTES: Final = 256 * 1024
"""The usual part of a response that passes from its process to the gateway at once."""
WHOLE_BYTES_MAX: Final = 8 * 1024 * 1024
"""A complete response of this size may be one such event, so that it cannot break off."""
THREADS_MAX: Final = REQUESTS_MAX
WSGI_THREADS: Final = 40
"""Where the app's own server sets no limit. FastAPI has as many for its `def` routes."""
NO_ROUTE: Final = "this web app takes no rows: call it below /web/, or deploy it with `--route PATH`"

Headers: TypeAlias = list[tuple[bytes, bytes]]


class WebRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All of an HTTP request but its body."""

    method: str
    path: bytes  # as the client wrote it, without `root_path` and the query
    query: bytes = b""
    headers: Headers = []  # in their order, with names in lower case
    root_path: str = ""  # "/web/NAME", or "" at the app's own address
    scheme: str = "http"
    client: tuple[str, int] | None = None
    server: tuple[str, int] | None = None
    http_version: str = "1.1"
    tunnel: Literal["", "socket", "upload"] = ""  # a WebSocket's handshake, or a body that streams
    may_compress: bool = False  # it is for an app's host


@lru_cache(maxsize=1_024)
def path_and_query(route: str) -> tuple[bytes, bytes]:
    path, _, query = quote(route, safe="/?&=%+,:").encode().partition(b"?")
    return path, query


def is_declared(request: WebRequest, route: str) -> bool:
    """Whether the request is for `route`, which is free of effects. "": the app has none.
    A body that streams cannot be sent again, so it never counts."""
    if not route or request.tunnel or request.method != "POST":
        return False
    path, query = path_and_query(route)
    return request.path == path and query in (b"", request.query)


def is_heartbeat(request: WebRequest, response_headers: Headers) -> bool:
    """Whether it is the endless event stream by which Gradio notices that a page is still open."""
    if request.method != "GET" or not request.path.rpartition(b"/")[0].endswith(b"/heartbeat"):
        return False
    return is_event_stream(response_headers)


def is_event_stream(headers: Headers) -> bool:
    return any(name.lower() == b"content-type" and value.startswith(b"text/event-stream") for name, value in headers)


def is_row(request: WebRequest, body: bytes, route: str) -> bool:
    """Whether a row would make the same request, if `body` is JSON."""
    return is_declared(request, route) and request.query == path_and_query(route)[1] and len(body) <= ROW_BYTES_MAX


def value_of(headers: Mapping[bytes, bytes], body: bytes | bytearray) -> Any:
    """A response as JSON, text or bytes. Flask calls the result of `json.dumps` HTML."""
    if b"json" in headers.get(b"content-type", b"") or body.startswith((b"{", b"[")):
        with suppress(ValueError):
            return json.loads(body)
    try:
        return body.decode()
    except UnicodeDecodeError:
        return body


def output_of(headers: Headers, body: bytes) -> list[bytes]:
    """A client's response as the JSON of a row's output. Empty if it is unreadable or too large."""
    named = {name.lower(): value for name, value in headers}
    try:
        if b"content-encoding" in named:
            body = zlib.decompressobj(wbits=47).decompress(body, ROW_BYTES_MAX + 1)  # gzip or deflate
        return [msgspec.json.encode(value_of(named, body))] if len(body) <= ROW_BYTES_MAX else []
    except (zlib.error, UnicodeEncodeError, RecursionError):
        return []
