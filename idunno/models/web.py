"""A request to a web app, as the gateway passes it to the app's process."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

WEB: Final = "web"
"""The kind of a version that is an ASGI or WSGI app."""
BODY_BYTES_MAX: Final = 64 * 1024 * 1024
NO_ROUTE: Final = "this web app takes no rows: call it below /web/, or deploy it with `--route PATH`"

Headers: TypeAlias = list[tuple[bytes, bytes]]


class WebRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All of an HTTP request but its body."""

    method: str
    path: bytes  # as the client wrote it, without `root_path` and the query
    query: bytes = b""
    headers: Headers = []  # in their order, with names in lower case
    root_path: str = ""  # "/web/NAME", or "" at the app's own address
    scheme: str = "http"
    client: tuple[str, int] | None = None
    server: tuple[str, int] | None = None
    http_version: str = "1.1"
