# Pushes a change of models, applications or keys to the gateways of all nodes, so that the client
# that made it can use any node next.
#
# Rule 1: this only closes a short window: each node learns of a change from the log anyway. So a
#         slow or dead node delays the caller by at most HEAR_S, and is skipped.
from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from idunno.node.system.context import NodeContext
from idunno.scheduler.api.applications import HEAR_S, SPREAD_NEWS
from idunno.wire.calls import Call, Empty, Method, Role, left_s

log = logging.getLogger("idunno.gateway")

SYNC_ROUTES: Final = Method("routes.hear", Empty, Empty, Role.NODE, provisional=True)


class RouteUpdates:
    """Brings the routes of all gateways up to date. `sync_gateway` sends the changes to the
    gateway."""

    def __init__(self, node: NodeContext, sync_gateway: Callable[[], None]) -> None:
        self._node, self._sync_gateway = node, sync_gateway
        node.server.register(SPREAD_NEWS, self._spread)
        node.server.register(SYNC_ROUTES, self._sync)

    async def _spread(self, call: Call[Empty]) -> Empty:
        roster = (await self._node.cluster.read(left_s(call))).roster
        _, silent = await self._node.call_all(roster.present_nodes(), SYNC_ROUTES, Empty(), timeout_s=HEAR_S)
        for node, error in silent.items():
            log.info("node will get a route change later", extra={"member": roster.name(node), "error": str(error)})
        return Empty()

    async def _sync(self, call: Call[Empty]) -> Empty:
        await self._node.cluster.read(left_s(call))
        self._sync_gateway()
        return Empty()
