# The interface of a compatibility protocol: a module that imitates another system's HTTP API.
#
# Rule 1: it keeps no state. It translates requests into predictions and client calls
#         (access/clients.py), and translates the results back.
# Rule 2: it is imported only if an address uses it, and defines all routes and errors there.
from __future__ import annotations

from collections.abc import Iterable
from importlib import import_module
from typing import Protocol, cast

from idunno.base.errors import IdunnoError
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.router import HttpRoute
from idunno.gateway.inference.service import InferenceService
from idunno.plugins.protocols.registry import PROTOCOLS, check_protocol


class HttpProtocol(Protocol):
    def routes(self, service: InferenceService, clients: UserClients) -> Iterable[HttpRoute]: ...

    def refusal(self, error: IdunnoError) -> tuple[int, bytes, bytes]:
        """Status, body and type of the response to a refused request."""
        ...


def load_protocol(name: str) -> HttpProtocol:
    """Raises InvalidArgument."""
    check_protocol(name)
    return cast(HttpProtocol, import_module(PROTOCOLS[name]))
