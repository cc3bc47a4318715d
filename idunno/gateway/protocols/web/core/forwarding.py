"""The forwarded headers that the domain's port gives an app: those that a container always gets."""

from __future__ import annotations

from idunno.models.hosted.forwarding.headers import is_of_a_proxy
from idunno.models.hosted.web import Headers, WebRequest


def with_true_url(request: WebRequest) -> Headers:
    """Its headers, with idunno's word on the URL in place of all that the client says as a proxy.
    They lack `client_headers`, which depend on the connection."""
    headers = [(name, value) for name, value in request.headers if not is_of_a_proxy(name)]
    host = dict(headers).get(b"host", b"localhost")
    headers += (b"x-forwarded-proto", request.scheme.encode()), (b"x-forwarded-host", host)
    if request.root_path:
        headers.append((b"x-forwarded-prefix", request.root_path.encode()))
    return headers


def client_headers(address: str) -> Headers:
    value = address.encode()
    return [(b"x-forwarded-for", value), (b"x-real-ip", value)]
