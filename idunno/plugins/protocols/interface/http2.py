"""For a protocol that reads HTTP/2 streams itself, and presents each to its routes as a Request."""

from __future__ import annotations

from idunno.gateway.http import config
from idunno.gateway.http.intake import next_deadline, too_slow
from idunno.gateway.http.site import Site
from idunno.gateway.http2.connection import WINDOW_BYTES, Http2Connection

__all__ = [  # noqa: RUF022
    # The base class, and what all connections of an address share.
    "Http2Connection", "Site",
    # The limits that hold for every protocol.
    "config", "WINDOW_BYTES", "next_deadline", "too_slow",
]  # fmt: skip
