# Errors below /v1, as OpenAI's clients read them.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.gateway.http.request import JSON
from idunno.models.openai import error_body, status_of

PREFIX: Final = b"/v1/"
ANTHROPIC: Final = b"anthropic-version"
"""The header by which Anthropic's clients are known."""
RETRIED: Final = (429, 502, 503)
"""The clients would also repeat 408, 409 and each 5xx, where that only doubles the work."""


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes, bytes]:
    """Status, body, type and further headers of the response."""
    status = status_of(error)
    retry = b"true" if status in RETRIED else b"false"
    return status, msgspec.json.encode(error_body(error)), JSON, b"x-should-retry: %b\r\n" % retry
