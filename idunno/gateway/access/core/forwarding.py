"""Reads whether a proxy forwards a request for another machine."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

_forwarded_for: Final = re.compile(rb"\bfor=([^;,]*)", re.IGNORECASE).findall
_is_loopback: Final = re.compile(rb"\[?((::ffff:)?127(\.\d+){3}|localhost)\]?(:\d+)?|::1|\[::1\](:\d+)?").fullmatch


def is_marked_remote(headers: Mapping[bytes, bytes]) -> bool:
    """Whether any client that they name is not this machine. A client may write the first entries
    itself, and a proxy may hide its address as `unknown` (RFC 7239, 6.2)."""
    if b"x-forwarded-for" not in headers and b"x-real-ip" not in headers and b"forwarded" not in headers:
        return False  # most requests
    entries = [
        *headers.get(b"x-forwarded-for", b"").split(b","),
        *headers.get(b"x-real-ip", b"").split(b","),
        *_forwarded_for(headers.get(b"forwarded", b"")),
    ]
    clients = (entry.strip(b' \t"').lower() for entry in entries)
    return any(client and not _is_loopback(client) for client in clients)
