"""Which responses are compressed, and what becomes of their headers.

Rule 1: only scripts and style sheets are. In a response with a secret, the length could reveal it.
Rule 2: caches see `Vary` on every response that some client would get compressed.
Rule 3: other bytes need another ETag, or a weak one. Apps recognise the weak form of their own.
"""

from __future__ import annotations

import re
from typing import Final

from idunno.models.hosted.web import Headers, WebRequest

COMPRESSED_BYTES_MIN: Final = 1400
"""Smaller responses are one packet anyway."""
_TYPES: Final = frozenset(
    {
        b"text/css",
        b"text/javascript",
        b"text/x-javascript",
        b"text/ecmascript",
        b"text/x-ecmascript",
        b"application/javascript",
        b"application/x-javascript",
        b"application/ecmascript",
        b"application/x-ecmascript",
    }
)
_OF_EXACT_BYTES: Final = frozenset(
    {b"content-encoding", b"content-range", b"digest", b"content-digest", b"repr-digest", b"content-md5"}
)
"""Headers that would be wrong for a compressed body."""
_WEAK: Final = b"W/"
_coding: Final = re.compile(rb"([\w*-]+)\s*(?:;\s*q=([01](?:\.\d*)?))?").fullmatch


def is_compressible(headers: Headers) -> bool:
    """Whether some client would get this 200 compressed. The names may be in any case."""
    for name, value in headers:
        if name.lower() == b"content-type":
            return value.partition(b";")[0].strip().lower() in _TYPES and _allows_compression(headers)
    return False


def _allows_compression(headers: Headers) -> bool:
    if any(name.lower() in _OF_EXACT_BYTES for name, _ in headers) or _forbids_changes(headers):
        return False
    lengths = _values(headers, b"content-length")
    if len(set(lengths)) > 1 or not all(map(bytes.isdigit, lengths)):  # the gateway reports that
        return False
    return not lengths or int(lengths[0]) >= COMPRESSED_BYTES_MIN


def length_of(headers: Headers) -> int | None:
    """The Content-Length of a compressible response."""
    lengths = _values(headers, b"content-length")
    return int(lengths[0]) if lengths else None


def wants_gzip(request: WebRequest) -> bool:
    headers = request.headers
    if request.method == "HEAD" or _values(headers, b"range") or _forbids_changes(headers):
        return False
    codings = filter(None, map(_coding, _words(headers, b"accept-encoding")))
    weights = {coding[1].removeprefix(b"x-"): float(coding[2] or 1) for coding in codings}
    return weights.get(b"gzip", weights.get(b"*", 0.0)) > 0


def with_vary(headers: Headers) -> Headers:
    if {b"accept-encoding", b"*"}.intersection(_words(headers, b"vary")):
        return headers
    merged = b", ".join([*filter(None, _values(headers, b"vary")), b"Accept-Encoding"])
    return [*_without(headers, b"vary"), (b"vary", merged)]


def for_gzip(headers: Headers) -> Headers:
    kept = _without(headers, b"content-length", b"accept-ranges")
    return [*_with_weak_etag(kept), (b"content-encoding", b"gzip")]


def for_not_modified(headers: Headers, request: WebRequest) -> Headers:
    """Those of a 304, which replace the cached ones. Only its ETag shows what the client has."""
    cached = b",".join(_values(request.headers, b"if-none-match"))
    if not any(_weak(etag) in cached for etag in _values(headers, b"etag")):
        return headers
    weak = _with_weak_etag(headers)
    return with_vary(weak) if _values(headers, b"vary") else weak  # else the cached Vary stays


def _with_weak_etag(headers: Headers) -> Headers:
    return [(name, _weak(value.strip()) if name.lower() == b"etag" else value) for name, value in headers]


def _weak(etag: bytes) -> bytes:
    return _WEAK + etag.removeprefix(_WEAK)


def _forbids_changes(headers: Headers) -> bool:
    return b"no-transform" in _words(headers, b"cache-control")


def _without(headers: Headers, *names: bytes) -> Headers:
    return [(name, value) for name, value in headers if name.lower() not in names]


def _values(headers: Headers, wanted: bytes) -> list[bytes]:
    return [value.strip() for name, value in headers if name.lower() == wanted]


def _words(headers: Headers, name: bytes) -> list[bytes]:
    """The items of a header that is a list, in lower case."""
    return [word.strip() for value in _values(headers, name) for word in value.lower().split(b",")]
