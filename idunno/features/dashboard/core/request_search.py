"""A search of the requests that gateways remember, and the RPC by which a gateway asks its node."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.features.dashboard.core.request_filter import RequestFilter
from idunno.features.dashboard.core.snapshot import RequestRow
from idunno.wire.calls import Method, Role

FOUND_MAX: Final = 100


class NodeRequests(msgspec.Struct, frozen=True):
    """One node's part of a search."""

    requests: list[RequestRow]


class FoundRequests(msgspec.Struct, frozen=True):
    requests: list[RequestRow]  # the newest first
    has_more: bool
    lacks: dict[str, str]  # by node: why some of its requests are missing


FIND_REQUESTS: Final = Method("dashboard.requests", RequestFilter, FoundRequests, Role.READER)
