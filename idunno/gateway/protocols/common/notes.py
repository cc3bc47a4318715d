"""The header in which each HTTP route that calls a model delivers its notes."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote, unquote

from idunno.gateway.http.request import Request

HEADER_BYTES_MAX: Final = 2_000
"""By default, nginx allows 4 KiB for all headers of a response."""
_PRINTABLE: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


def set_note(request: Request, note: str) -> None:
    """For any response to this request. `%` and all but printable ASCII are percent-encoded."""
    value = quote(note.strip(), safe=_PRINTABLE, errors="replace")
    if len(value) > HEADER_BYTES_MAX:
        value = quote(unquote(value[:HEADER_BYTES_MAX], errors="ignore"), safe=_PRINTABLE) + "..."  # between characters
    request.note_header = b"idunno-note: %b\r\n" % value.encode() if value else b""
