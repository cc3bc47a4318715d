"""The headers by which a proxy tells an app about a request's client and URL.

Apps trust them, so idunno removes those of a client: for every container, and at the domain's port.
"""

from __future__ import annotations

from typing import Final

from idunno.models.hosted.web import Headers, WebRequest

_OF_A_PROXY: Final = frozenset(
    b"forwarded x-forwarded x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-prefix x-forwarded-proto "
    b"x-forwarded-protocol x-forwarded-scheme x-forwarded-server x-forwarded-ssl x-forwarded-path x-forwarded-uri "
    b"x-real-ip client-ip x-client-ip x-scheme x-script-name x-original-url x-rewrite-url x-sendfile-type "
    b"x-accel-mapping script-name path-info proxy".split()
)
_REMOTE_USER: Final = b"remote_user"
"""gunicorn can be set to take it from loopback. A login proxy's `Remote-User` passes."""


def is_of_a_proxy(name: bytes) -> bool:
    """`name` is in lower case. CGI makes its spellings with hyphens and with underscores one."""
    return name.replace(b"_", b"-") in _OF_A_PROXY or name == _REMOTE_USER


def host_of(request: WebRequest) -> bytes:
    for name, value in request.headers:
        if name == b"host":
            return value
    return b"localhost"


def with_true_url(request: WebRequest) -> Headers:
    """Its headers, with idunno's word on the URL in place of all that the client says as a proxy.
    They lack `client_headers`, which depend on the connection."""
    headers = [(name, value) for name, value in request.headers if not is_of_a_proxy(name)]
    headers += (b"x-forwarded-proto", request.scheme.encode()), (b"x-forwarded-host", host_of(request))
    if request.root_path:
        headers.append((b"x-forwarded-prefix", request.root_path.encode()))
    return headers


def client_headers(address: str) -> Headers:
    value = address.encode()
    return [(b"x-forwarded-for", value), (b"x-real-ip", value)]
