# The headers that pass between a client and a web app, which is not trusted (decision 78).
#
# Rule 1: no credential of idunno reaches an app, and no app sets one of idunno's cookies. That
#         holds at its own address too, because cookies ignore ports.
# Rule 2: below /web/, a response has no effect on the rest of the gateway's origin.
# Rule 3: only the gateway frames a message, so that an app cannot add a response of its own.
# Rule 4: only the gateway names the caller.
from __future__ import annotations

import base64
import hashlib
import re
from functools import lru_cache
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import quote

from idunno.gateway.access.core.keys import basic_credentials, has_key, presented_key
from idunno.gateway.http.errors import BadGateway
from idunno.models.hosted.web import Headers
from idunno.wire import http_keys, tokens

HEAD_BYTES_MAX: Final = 64 * 1024
"""The limit on the headers of a response. Most proxies allow less."""
KEY_HEADERS: Final = (b"authorization", b"x-api-key", b"proxy-authorization")
"""A caller sends idunno's key in one that the app does not use."""
HOP_BY_HOP: Final = frozenset(
    b"connection keep-alive proxy-authenticate proxy-authorization proxy-connection te trailer transfer-encoding "
    b"upgrade".split()
)
ORIGIN_WIDE: Final = frozenset(
    b"accept-ch alt-svc clear-site-data critical-ch expect-ct nel origin-agent-cluster public-key-pins report-to "
    b"service-worker-allowed set-cookie2 set-login strict-transport-security use-as-dictionary x-accel-redirect".split()
)
SANDBOX: Final = b"content-security-policy: sandbox allow-scripts allow-forms\r\nx-content-type-options: nosniff\r\n"
"""Browsers enforce every policy of a response, so the app's own cannot weaken this one."""
_OURS: Final = (b":", b"idunno-", b"x-idunno-")
"""The prefixes of the connection's marks, and of the dashboard's proof."""
_WEBSOCKET_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_REASONS: Final = {status.value: status.phrase.encode() for status in HTTPStatus}

find_credential: Final = re.compile(
    f"{http_keys.PREFIX}[a-z2-7]{{52}}|{tokens.PREFIX}[a-z2-7]{{120}}".encode(), re.IGNORECASE
).search
_is_our_cookie: Final = re.compile(rb"\W*(?i:__host-)?idunno-").match  # a browser sends "=NAME=1" back as "NAME=1"
_is_caller: Final = re.compile(rb"idunno[^a-z0-9]caller").fullmatch  # servers make all of these one variable
_is_name: Final = re.compile(rb"[a-z0-9!#$%&'*+.^_`|~-]+").fullmatch
_find_control: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]").search


class ResponseHead(NamedTuple):
    """A valid status line and headers."""

    text: bytes
    length: int | None
    """Its Content-Length."""


def for_app(lines: Headers) -> tuple[Headers, bytes]:
    """The headers that the app gets, and idunno's key as the value of an Authorization, or b""."""
    passed, key, dropped = [], b"", _hop_by_hop(lines)
    for name, given in lines:
        value = given.rstrip(b" \t")
        if name in KEY_HEADERS and (has_key(value) or find_credential(presented_key(value))):
            key = key or (b"Bearer " + value if name == b"x-api-key" else value)
        elif name in KEY_HEADERS and find_credential(basic_credentials(value)):
            continue  # a key that was typed as the name, beside some password
        elif name == b"cookie":
            if kept := [one for one in value.split(b";") if not (_is_our_cookie(one) or find_credential(one))]:
                passed.append((name, b";".join(kept).lstrip()))
        elif not (name in dropped or name.startswith(_OURS) or _is_caller(name) or find_credential(value)):
            passed.append((name, value))
    return passed, key


@lru_cache(maxsize=1_024)
def caller_header(user: str) -> tuple[bytes, bytes]:
    """The header that names the user of a verified key."""
    return b"idunno-caller", quote(user, safe="").encode()


def for_client(status: int, headers: Headers, root: bytes, *, keeps_cors: bool) -> ResponseHead:
    """`root`: /web/NAME, or b"" at the app's own address. Raises BadGateway."""
    if not 200 <= status < 600:
        raise BadGateway(f"the app responded with the status {status}: use one from 200 to 599")
    return _response_head(status, headers, root, keeps_cors=keeps_cors)


def for_upgraded_client(headers: Headers, root: bytes, key: bytes) -> bytes:
    """The whole head of a 101. `key`: the client's Sec-WebSocket-Key. Raises BadGateway."""
    proof = base64.b64encode(hashlib.sha1(key.strip() + _WEBSOCKET_GUID, usedforsecurity=False).digest())
    if (b"sec-websocket-accept", proof) not in headers:
        raise BadGateway("the app's 101 lacks the right Sec-WebSocket-Accept: use a WebSocket library")
    unframed = [(name, value) for name, value in headers if name.lower() != b"content-length"]
    head = _response_head(101, unframed, root, keeps_cors=False)
    return head.text + b"upgrade: websocket\r\nconnection: Upgrade\r\n\r\n"


def _response_head(status: int, headers: Headers, root: bytes, *, keeps_cors: bool) -> ResponseHead:
    if sum(len(name) + len(value) + 4 for name, value in headers) > HEAD_BYTES_MAX:
        raise BadGateway(f"the app's response has more than {HEAD_BYTES_MAX} bytes of headers: send fewer")
    lines = [b"HTTP/1.1 %d %b\r\n" % (status, _REASONS.get(status, b""))]
    headers = [(name.lower(), value.strip(b" \t")) for name, value in headers]
    length, dropped = None, _hop_by_hop(headers)
    for name, value in headers:
        if not _is_name(name) or _find_control(value):
            raise BadGateway(f"the app's header {name[:80].decode('latin-1')!r} has an invalid character: remove it")
        if name in dropped or (root and name in ORIGIN_WIDE):
            continue
        if name == b"content-length":
            if not value.isdigit() or len(value) > 18 or length not in (None, int(value)):
                raise BadGateway("the app's Content-Length is not one number: correct it, or leave it out")
            if length is None and not (status == 204 and int(value)):
                lines.append(b"content-length: %b\r\n" % value)
            length = int(value)
        elif name == b"set-cookie":
            if not _is_our_cookie(value):
                lines.append(b"set-cookie: %b\r\n" % (_confined(value, root) if root else value))
        elif keeps_cors or not name.startswith(b"access-control-"):
            lines.append(b"%b: %b\r\n" % (name, value))
    return ResponseHead(b"".join(lines) + (root and SANDBOX), length)


def _hop_by_hop(lines: Headers) -> frozenset[bytes]:
    named = [one.strip() for name, value in lines if name == b"connection" for one in value.lower().split(b",")]
    return HOP_BY_HOP.union(named) - {b"content-length", b"host"} if named else HOP_BY_HOP


def _confined(cookie: bytes, root: bytes) -> bytes:
    """The cookie with a path below `root`, so that other apps neither get nor replace it. Without a
    valid path, a browser takes the request's folder, which is there already."""
    kept, *attributes = cookie.split(b";")
    for attribute in attributes:
        name, _, value = (part.strip() for part in attribute.partition(b"="))
        if name.lower() == b"path":
            # Some browsers resolve dot segments, also encoded ones.
            path = value if re.fullmatch(rb"(/[\w~-][\w.~-]*)*/?", value) else b"/"
            kept += b"; Path=" + (path if (path + b"/").startswith(root + b"/") else root + path)
        elif name.lower() != b"domain":
            kept += b";" + attribute
    return kept
