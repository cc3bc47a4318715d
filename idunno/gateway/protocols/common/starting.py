# What an address serves before its node has caught up
# (docs/internals/decisions/0021-a-started-node-waits-for-the-cluster.md).
#
# Rule 1: only routes marked `early` are served: liveness, and what an operator needs to see why the
#         node waits. Every other request is refused at once, before its body is read.
from __future__ import annotations

from typing import Final

from idunno.base.errors import CATCHING_UP, NotReady
from idunno.gateway.http.errors import MethodNotAllowed, NoRoute
from idunno.gateway.http.request import Handler, Request, Router
from idunno.gateway.inference.core.request import Backend

BODY_BYTES_MAX: Final = 1024
"""No early route needs more, and anyone may have sent it."""


def until_caught_up(backend: Backend, early: Router, usual: Router) -> Router:
    """`early` has the routes until the node has reported all models, and `usual` from then on."""

    def handle(request: Request) -> None:
        # Connections cache the handler with the headers, so it must choose again each time.
        (usual if backend.is_caught_up else early)(request)(request)

    def route(request: Request) -> Handler:
        if backend.is_caught_up:
            return usual(request)
        if _is_large(request):
            raise NotReady(CATCHING_UP)
        try:
            early(request)
        except (NoRoute, MethodNotAllowed):
            raise NotReady(CATCHING_UP) from None
        return handle

    return route


def _is_large(request: Request) -> bool:
    headers = request.headers
    is_unknown = b"transfer-encoding" in headers or b"content-encoding" in headers
    return is_unknown or int(headers.get(b"content-length", 0)) > BODY_BYTES_MAX
