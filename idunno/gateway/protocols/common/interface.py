# What a module has that answers as another system.
#
# Rule 1: such a module keeps no state: it turns requests into predictions and calls of the client
#         (people.py), and answers back.
# Rule 2: it is loaded only where an address speaks it. All routes there are its own, and its
#         errors, too.
from __future__ import annotations

from collections.abc import Iterable
from importlib import import_module
from typing import Protocol, cast

from idunno.base.errors import IdunnoError
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.router import HttpRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.registry import PROTOCOLS, check_protocol


class HttpProtocol(Protocol):
    def routes(self, models: InferenceService, people: UserClients) -> Iterable[HttpRoute]: ...

    def refusal(self, error: IdunnoError) -> tuple[int, bytes, bytes]:
        """Status, body and type of the answer to a refused request."""
        ...


def dialect(name: str) -> HttpProtocol:
    """Raises InvalidArgument."""
    check_protocol(name)
    return cast(HttpProtocol, import_module(PROTOCOLS[name]))
