"""The heads that pass between the runner and a container's server.

The server sees every request come from loopback, and so trusts what it says about its client,
scheme and path. So only the runner says that. The gateway removes hop-by-hop headers, both ways.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote_to_bytes

from idunno.models.hosted.forwarding.headers import is_of_a_proxy
from idunno.models.hosted.web import Headers, WebRequest

_OF_THE_CONNECTION: Final = frozenset(b"connection content-length expect host transfer-encoding".split())
_split_url: Final = re.compile(rb"http://([^/?#]+)(.*)", re.IGNORECASE | re.DOTALL).fullmatch
_LOOPBACK: Final = (b"localhost", b"127.0.0.1", b"0.0.0.0", b"[::1]", b"[::]")


def request_head(request: WebRequest, body_bytes: int, *, keeps_alive: bool) -> bytes:
    host = _host_of(request)
    target = request.path + b"?" + request.query if request.query else request.path
    lines = [b"%b %b HTTP/1.1" % (request.method.encode(), target), b"Host: " + host]
    for name, value in request.headers:
        if name.replace(b"_", b"-") not in _OF_THE_CONNECTION and not is_of_a_proxy(name):
            lines.append(b"%b: %b" % (name.title(), value))
    client = request.client[0].encode() if request.client else b"0.0.0.0"
    lines.append(b"X-Forwarded-For: %b\r\nX-Real-IP: %b" % (client, client))
    lines.append(b"X-Forwarded-Proto: %b\r\nX-Forwarded-Host: %b" % (request.scheme.encode(), host))
    if request.root_path:
        lines.append(b"X-Forwarded-Prefix: " + request.root_path.encode())
    if request.tunnel == "upload":
        length = announced_length(request)
        lines.append(b"Content-Length: %d" % length if length else b"Transfer-Encoding: chunked")
    elif body_bytes or request.method in ("POST", "PUT", "PATCH"):
        lines.append(b"Content-Length: %d" % body_bytes)
    if request.tunnel == "socket":
        lines.append(b"Connection: Upgrade\r\nUpgrade: websocket")
    elif not keeps_alive:
        lines.append(b"Connection: close")
    return b"\r\n".join([*lines, b"\r\n"])


def announced_length(request: WebRequest) -> int:
    """That of an upload; 0 if it is chunked."""
    return int(dict(request.headers).get(b"content-length", 0))


def is_for_debugger(request: WebRequest) -> bool:
    """Whether it is for the console of Flask's `debug=True`, which runs any code."""
    return bool(request.query) and b"__debugger__" in unquote_to_bytes(request.query)


def with_public_location(headers: Headers, request: WebRequest, port: int) -> Headers:
    """The headers, with a redirect to the server's own address turned into one to the client's."""
    return [(name, _public(value, request, port) if name == b"location" else value) for name, value in headers]


def _public(location: bytes, request: WebRequest, port: int) -> bytes:
    parts, host = _split_url(location), _host_of(request)
    if parts is None:
        return location
    names = (*_LOOPBACK, re.sub(rb":\d+$", b"", host))  # nginx joins the client's name and its own port
    own = [host, *(b"%b:%d" % (name, port) for name in names), *(names if port == 80 else ())]
    return b"%b://%b%b" % (request.scheme.encode(), host, parts[2]) if parts[1] in own else location


def _host_of(request: WebRequest) -> bytes:
    for name, value in request.headers:
        if name == b"host":
            return value
    return b"localhost"
