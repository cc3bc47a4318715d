"""The head of a request: its line and headers."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from idunno.gateway.http import config
from idunno.gateway.http.errors import HeadTooLarge
from idunno.gateway.http.memory import Account
from idunno.gateway.http.request import Handler, Request, Siblings

HEADS_KEPT: Final = 1000
HEAD_BYTES_KEPT: Final = 1024
HEAD_END: Final = b"\r\n\r\n"
HTTP_1_0: Final = b":1.0"
"""Marks the headers of a client that knows no chunked responses. No real header has this name."""
FOR_APP: Final = b":web"
"""Marks those of a request to a web app, whose handler gets a larger body as an `upload`."""
STREAMS_EARLY: Final = b":streams"
"""Marks those of a chunked request whose body becomes an `upload` after CHUNKED_BYTES_MAX."""
NEVER_CACHED: Final = b":uncached"
"""Marks those of a request with a session cookie, whose validity depends on the time."""
DECLINED_UPGRADE: Final = b"idunno-declined-upgrade"
"""The name under which a handler gets the header Upgrade."""
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length:[^\r]*", re.IGNORECASE)
_absolute: Final = re.compile(rb"https?://([^/?]+)/?(.*)", re.IGNORECASE).fullmatch


class Head(NamedTuple):
    """A parsed request line and headers."""

    method: bytes
    target: bytes
    headers: dict[bytes, bytes]
    handler: Handler
    body_size: int
    siblings: Siblings
    account: Account


def cache(request: Request, data: bytes) -> None:
    """Keep the head of `request`, if `data` was nothing but this request."""
    headers = request.headers
    size, end = int(headers.get(b"content-length", 0)), data.find(HEAD_END) + len(HEAD_END)
    if end + size != len(data) or end > HEAD_BYTES_KEPT or request.handler is None:
        return
    if b"expect" in headers or DECLINED_UPGRADE in headers or NEVER_CACHED in headers:
        return
    site, raw = request.connection.site, data[: end - len(HEAD_END)]
    if len(site.heads) >= HEADS_KEPT:
        site.forget_heads()
    siblings = site.siblings.setdefault(_CONTENT_LENGTH.sub(b"", raw), Siblings())
    site.heads[raw] = Head(request.method, request.target, headers, request.handler, size, siblings, request.account)


def is_handshake(request: Request) -> bool:
    """Whether it asks for a WebSocket."""
    return DECLINED_UPGRADE in request.headers and b"websocket" in request.headers[DECLINED_UPGRADE].lower()


def without_upgrade(request: Request) -> bytes:
    """The head of a request that offers another protocol, as if it did not. Java's and other
    clients offer HTTP/2 with every request, and the parser takes what follows for that."""
    lines = [b"%b %b HTTP/1.1" % (request.method, request.target)]
    for name, value in request.lines or request.headers.items():
        lines.append(b"%b: %b" % (DECLINED_UPGRADE if name == b"upgrade" else name, value))
    return b"\r\n".join(lines) + HEAD_END


def split_absolute_target(request: Request) -> None:
    """Its host replaces the header Host (RFC 9112, 3.2.2)."""
    if url := _absolute(request.target):
        request.headers[b"host"], request.target = url[1], b"/" + url[2]
        if request.lines:
            request.lines = [(b"host", url[1]), *(line for line in request.lines if line[0] != b"host")]


def size_of(request: Request) -> int:
    return len(request.target) + sum(len(name) + len(value) for name, value in request.headers.items())


def too_large() -> HeadTooLarge:
    return HeadTooLarge(f"the request line and headers exceed {config.HEAD_BYTES_MAX} bytes")
