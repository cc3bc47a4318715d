"""Searches the requests that all gateways remember. It needs no quorum."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import Unauthenticated
from idunno.base.ids import NodeId
from idunno.coordinator.api import Member, active
from idunno.coordinator.state_machine.permissions import owned_since
from idunno.features.dashboard.core.request_filter import RequestFilter
from idunno.features.dashboard.core.request_search import FIND_REQUESTS, FOUND_MAX, FoundRequests, NodeRequests
from idunno.features.dashboard.core.snapshot import requests_seen_by
from idunno.features.dashboard.service.vitals import request_row
from idunno.node.gateway.stats import GatewayStats
from idunno.node.gateway.user_calls import ANONYMOUS_READER
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role
from idunno.wire.fan_out import ask_all

TIMEOUT_S: Final = 3.0


NODE_REQUESTS: Final = Method("node.requests", RequestFilter, NodeRequests, Role.NODE)


class RequestSearch:
    """Reports this node's matching requests, and gathers those of all nodes."""

    def __init__(self, node: NodeContext, stats: GatewayStats, *, members: Callable[[], list[Member]]) -> None:
        self._node, self._stats, self._members = node, stats, members
        node.server.register(NODE_REQUESTS, self._own)
        node.server.register(FIND_REQUESTS, self._gather)

    async def _own(self, call: Call[RequestFilter]) -> NodeRequests:
        found = await self._stats.requests(limit=FOUND_MAX + 1, wanted=call.request)
        return NodeRequests(list(map(request_row, found)))

    async def _gather(self, call: Call[RequestFilter]) -> FoundRequests:
        if call.actor == ANONYMOUS_READER:
            raise Unauthenticated("requests are shown only to users: sign in with `idunno dashboard`")
        own_name = call.actor.name if call.actor.role is Role.USER else ""
        owned, members = owned_since(self._node.machine, call.actor), self._members()
        wanted = msgspec.structs.replace(call.request, client=own_name, owned=frozenset(owned))
        asked = active(members)
        sent, errors = await ask_all(asked, lambda node: self._ask(node, wanted))
        rows = sorted((row for one in sent.values() for row in one.requests), key=lambda row: -row.at)
        lacks = {one.name: f"it is {one.state}" for one in members if one.id not in asked and one.state != "left"}
        lacks |= {asked[node].name: "it does not respond" for node in errors}
        shown = requests_seen_by(call.actor, rows, owned)
        return FoundRequests(shown[:FOUND_MAX], len(shown) > FOUND_MAX, lacks)

    async def _ask(self, node: NodeId, wanted: RequestFilter) -> NodeRequests:
        return await self._node.peers.to(node).call(NODE_REQUESTS, wanted, timeout_s=TIMEOUT_S)
