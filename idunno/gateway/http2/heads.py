"""Translates the heads of HTTP/2 streams to and from HTTP/1.1.

h2 has refused line breaks and other control characters, the headers of a connection, and a Host
that differs from the authority. It has also joined the cookies.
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
_is_length: Final = re.compile(rb"[0-9]{1,18}").fullmatch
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
    host, length = named.get(b":authority") or named.get(b"host", b""), named.get(b"content-length")
    if not (_is_method(method) and _is_path(path) and (length is None or _is_length(length))):
        raise DecodeError("the request has an invalid method, path or Content-Length")
    lines = [b"%b %b HTTP/1.1" % (method, path), b"host: " + host, b"connection: close"]
    lines += [b"%b: %b" % (name, value) for name, value in headers if name[:1] != b":" and name not in _NOT_PASSED]
    if is_chunked := has_body and length is None:
        lines.append(b"transfer-encoding: chunked")
    return RequestHead(b"\r\n".join([*lines, b"\r\n"]), host, None if is_chunked else int(length or 0))


def response_headers(head: bytes) -> Headers:
    """Those of a head that this gateway has written, without its final empty line."""
    status_line, *lines = head.split(b"\r\n")
    pairs = (line.partition(b": ") for line in lines)
    return [(b":status", status_line.split()[1]), *((name, value) for name, _, value in pairs if name != b"connection")]
