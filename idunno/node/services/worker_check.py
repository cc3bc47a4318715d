"""The connection test of MLBuffet's API: items are dealt out to the workers, which send them back.

A worker that the roster lists as failed gets its share too, since the test is there to find it.
"""

from __future__ import annotations

import logging
from typing import Final

from idunno.base.errors import Corrupt
from idunno.base.ids import NodeId
from idunno.gateway.control.node_api import DEAL_ITEMS, Dealt, Items
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role
from idunno.wire.fan_out import ask_all

log = logging.getLogger("idunno.node")

ECHO_ITEMS: Final = Method("workers.echo", Items, Items, Role.NODE, provisional=True)
TIMEOUT_S: Final = 2.0


class WorkerCheck:
    def __init__(self, node: NodeContext) -> None:
        self._node = node
        node.server.register(DEAL_ITEMS, self._deal)
        node.server.register(ECHO_ITEMS, self._echo)

    async def _deal(self, call: Call[Items]) -> Dealt:
        roster = self._node.machine.roster
        names = {record.node: record.name for record in roster.nodes() if record.presence != "stopped"}
        workers = [node for node in names if node != self._node.cluster.driver.leader] or list(names)
        hands = {node: Items(call.request.items[at :: len(workers)]) for at, node in enumerate(workers)}
        counts, errors = await ask_all(workers, lambda node: self._send(node, hands[node]))
        for node, error in errors.items():
            log.warning("worker failed the connection test", extra={"member": names[node], "error": str(error)})
        return Dealt({names[node]: count for node, count in counts.items()}, [names[node] for node in errors])

    async def _send(self, node: NodeId, hand: Items) -> int:
        if await self._node.peers.to(node).call(ECHO_ITEMS, hand, timeout_s=TIMEOUT_S) != hand:
            raise Corrupt("it returned other items than it got")
        return len(hand.items)

    async def _echo(self, call: Call[Items]) -> Items:
        log.info("connection test acknowledged", extra={"items": len(call.request.items)})
        return call.request
