"""Translates the heads of HTTP/2 streams to and from HTTP/1.1.

h2 has refused line breaks, invalid names, the headers of a connection, a Content-Length that is no
number, and a Host that differs from the authority. It has also joined the cookies.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from idunno.base.errors import DecodeError
from idunno.gateway.http.heads import DECLINED_UPGRADE
from idunno.models.hosted.web import Headers

_is_method: Final = re.compile(rb"[A-Z-]+").fullmatch
_is_path: Final = re.compile(rb"/[^\x00-\x20]*").fullmatch
"""An absolute URL would replace the authority."""
_NOT_PASSED: Final = (b"host", DECLINED_UPGRADE)


class RequestHead(NamedTuple):
    text: bytes
    host: bytes
    length: int | None
    """Of the body. None: it follows in chunks."""


def request_head(headers: Headers, *, has_body: bool) -> RequestHead:
    """The head of the only request on a connection. Raises DecodeError."""
    named = dict(headers)
    method, path = named.get(b":method", b""), named.get(b":path", b"")
    host, length = named.get(b":authority") or named.get(b"host", b""), int(named.get(b"content-length", 0))
    if method == b"CONNECT":
        raise DecodeError("CONNECT is not supported: open WebSockets over HTTP/1.1")
    if not (_is_method(method) and _is_path(path)):
        raise DecodeError("the request has an invalid method or path")
    if length and not has_body:
        raise DecodeError("the request has a Content-Length, but no body")
    lines = [b"%b %b HTTP/1.1" % (method, path), b"host: " + host, b"connection: close"]
    lines += [b"%b: %b" % (name, value) for name, value in headers if name[:1] != b":" and name not in _NOT_PASSED]
    if is_chunked := has_body and b"content-length" not in named:
        lines.append(b"transfer-encoding: chunked")
    return RequestHead(b"\r\n".join([*lines, b"\r\n"]), host, None if is_chunked else length)


def response_headers(head: bytes) -> Headers:
    """Those of a head that this gateway has written, without its final empty line."""
    status_line, *lines = head.split(b"\r\n")
    status, pairs = status_line.split()[1], (line.partition(b": ") for line in lines)
    # Some clients take the length in a 304 for that of its stream.
    dropped = (b"connection", b"content-length") if status == b"304" else (b"connection",)
    return [(b":status", status), *((name, value) for name, _, value in pairs if name not in dropped)]
