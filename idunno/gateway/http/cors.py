# Cross-origin requests from the pages that `http_origins` names (docs/guides/access.md).
#
# Rule 1: origins are named one by one. With a wildcard, every site that someone opens on the node's
#         machine could use its loopback addresses.
# Rule 2: a page gets no rights by its origin. Cookies are never allowed, and the Origin header
#         itself rules out the keyless access of the node's OS user (access/access.py).
from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.gateway.http.request import PUBLIC_HOST, TEXT, Handler, Request, Router

PREFLIGHT: Final = (
    b"access-control-allow-methods: *\r\n"
    b"access-control-allow-headers: authorization, *\r\n"  # the wildcard does not cover that one
    b"access-control-max-age: 600\r\n"
)
_origin: Final = re.compile(r"([a-z][a-z0-9+.-]*)://(\[[0-9a-f:]+\]|[a-z0-9._-]+)(:[1-9][0-9]{0,4})?/?").fullmatch


def parse_origins(text: str) -> list[str]:
    """The comma-separated origins, as browsers send them. Raises InvalidArgument."""
    origins = []
    for one in filter(None, map(str.strip, text.split(","))):
        if (found := _origin(one.lower())) is None:
            raise InvalidArgument(
                f"{one[:80]!r} in http_origins is not an origin: name each one, without a path or wildcard, "
                "such as https://app.example.com or http://localhost:3000"
            )
        scheme, host, port = found.groups("")
        is_default = (scheme, port) in (("http", ":80"), ("https", ":443"))
        origins.append(f"{scheme}://{host}{'' if is_default else port}")
    return origins


def response_headers(origins: Collection[bytes], headers: Mapping[bytes, bytes]) -> bytes:
    """For every response of a server that has `origins`, to a request with these headers."""
    if PUBLIC_HOST in headers:  # there the app decides
        return b""
    if (origin := headers.get(b"origin", b"")) not in origins:
        return b"vary: origin\r\n"
    return b"vary: origin\r\naccess-control-allow-origin: %b\r\naccess-control-expose-headers: *\r\n" % origin


def with_preflights(origins: Collection[bytes], router: Router) -> Router:
    """A preflight never has a key. It passes for any path, so that the page can read the error of
    the request itself."""

    def route(request: Request) -> Handler:
        headers = request.headers
        if request.method == b"OPTIONS" and headers.get(b"origin") in origins and not _has_body(headers):
            return lambda request: request.respond(b"", kind=TEXT, headers=PREFLIGHT)
        return router(request)

    return route if origins else router


def _has_body(headers: Mapping[bytes, bytes]) -> bool:
    return b"transfer-encoding" in headers or int(headers.get(b"content-length", 0)) > 0
