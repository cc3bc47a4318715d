"""Repairs the response heads that RFC 9112 lets a proxy accept, but that httptools refuses."""

from __future__ import annotations

import re
from typing import Final

_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] \d{3}\b")
_HEADS: Final = re.compile(rb"(?>(?:HTTP/1\.1 1(?!01)(?>.*?\n\r?\n))*)(.*?\n)(\r?\n.*)", re.DOTALL)
"""Interim responses, the final head, and the rest. Before Python 3.11.5, `*+` ends wrongly here."""
_SPACE_BEFORE_COLON: Final = re.compile(rb"(?m)^([^\s:]+)[ \t]+:")
_LENGTH: Final = re.compile(rb"(?im)^content-length:(.*)\n")


def repaired(start: bytes) -> bytes | None:
    """The start of a response, with no space before a colon (5.1), and with equal lengths as one
    (6.3). None if its head has not ended yet."""
    if not _STATUS_LINE.match(start):
        return start
    if (parts := _HEADS.fullmatch(start)) is None:
        return None
    head = _SPACE_BEFORE_COLON.sub(rb"\1:", parts[1])
    lengths = {length.strip() for value in _LENGTH.findall(head) for length in value.split(b",")}
    if len(lengths) == 1:
        head = _LENGTH.sub(b"", head) + b"content-length: %b\r\n" % lengths.pop()
    return head + parts[2]
