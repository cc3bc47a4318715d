# What an address serves before its node has caught up
# (docs/internals/decisions/0002-replicated-log.md).
#
# Rule 1: only routes marked `early` are served: liveness, and what an operator needs to see why the
#         node waits. Every other request is refused at once, before its body is read.
from __future__ import annotations

from idunno.base.errors import CATCHING_UP, NotReady
from idunno.gateway.http.errors import MethodNotAllowed, NoRoute
from idunno.gateway.http.request import Handler, Request, Router
from idunno.gateway.inference.core.request import Backend


def until_caught_up(backend: Backend, early: Router, usual: Router) -> Router:
    """`early` has the routes until the node has reported all models, and `usual` from then on."""

    def handle(request: Request) -> None:
        # Connections cache the handler with the headers, so it must choose again each time.
        (usual if backend.is_caught_up else early)(request)(request)

    def route(request: Request) -> Handler:
        if backend.is_caught_up:
            return usual(request)
        if request.may_be_large:
            raise NotReady(CATCHING_UP)
        try:
            early(request)
        except NoRoute, MethodNotAllowed:
            raise NotReady(CATCHING_UP) from None
        return handle

    return route
