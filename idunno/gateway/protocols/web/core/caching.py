"""Keeps a response out of shared caches.

By themselves, they leave alone the response to a request with Authorization, but not to one with a
cookie. And some store a Set-Cookie, and hand it to the next visitor.
"""

from __future__ import annotations

import re
from typing import Final

_FOR_SHARED_CACHES: Final = (b"cdn-cache-control", b"surrogate-control", b"x-accel-expires")
"""Headers that a cache obeys in place of Cache-Control."""
_REPLACED: Final = (b"public", b"s-maxage", b"private")
"""With a list of headers, `private` lets a cache store all the rest."""
_find_directives: Final = re.compile(rb'(?:[^,"]|"(?:\\.|[^"\\])*"?)+').findall


def as_private(head: bytes) -> bytes:
    """`head`: a status line and headers from `for_client`. Browsers may still cache it."""
    lines, directives = [], [b"private"]
    for line in head.splitlines(keepends=True):
        name, _, value = line.partition(b":")
        if name == b"cache-control":
            directives += _for_browsers(value)
        elif name not in _FOR_SHARED_CACHES and not name.endswith(b"-cdn-cache-control"):
            lines.append(line)
    if head.startswith(b"HTTP/1.1 304") and b"\ncache-control:" not in head:
        directives.append(b"no-cache")  # this header replaces the cached one, which may have said so
    return b"".join(lines) + b"cache-control: %b\r\n" % b", ".join(directives)


def _for_browsers(cache_control: bytes) -> list[bytes]:
    directives = (one.strip() for one in _find_directives(cache_control))
    return [one for one in directives if one and one.partition(b"=")[0].rstrip().lower() not in _REPLACED]
