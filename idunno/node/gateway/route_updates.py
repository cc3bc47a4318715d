# Has the gateways of all nodes hear of a change of models,
# applications or keys, so that whoever made it may ask any node next.
#
# Rule 1: nothing depends on it but that moment: each node learns of a change from the log anyway.
#         So a node that is slow or gone holds the caller up for HEAR_S at most, and is passed by.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.scheduler.api.applications import HEAR_S, SPREAD_NEWS
from idunno.wire.calls import Call, Empty, Method, Peers, Registrar, Role, left_s

log = logging.getLogger("idunno.gateway")

HEAR_NEWS: Final = Method("routes.hear", Empty, Empty, Role.NODE, provisional=True)


class RouteUpdates:
    """`read` waits until this node's machine has all that was acknowledged. `tell_gateway` passes
    on what has changed there."""

    def __init__(
        self,
        read: Callable[[float], Awaitable[ClusterStateMachine]],
        tell_gateway: Callable[[], None],
        peers: Peers,
        server: Registrar,
    ) -> None:
        self._read, self._tell_gateway, self._peers = read, tell_gateway, peers
        server.register(SPREAD_NEWS, self._spread)
        server.register(HEAR_NEWS, self._hear)

    async def _spread(self, call: Call[Empty]) -> Empty:
        roster = (await self._read(left_s(call))).roster
        await asyncio.gather(*(self._tell(one.node, one.name) for one in roster.nodes() if one.presence == "present"))
        return Empty()

    async def _tell(self, node: NodeId, name: str) -> None:
        try:
            await self._peers.to(node).call(HEAR_NEWS, Empty(), timeout_s=HEAR_S)
        except IdunnoError as error:
            log.info("node hears of a change later", extra={"member": name, "error": str(error)})

    async def _hear(self, call: Call[Empty]) -> Empty:
        await self._read(left_s(call))
        self._tell_gateway()
        return Empty()
