"""Fetches the other nodes' traffic of a finished step.

All nodes want it at the same moment. In a large cluster they ask the leader, which asks each node
once, since connections between all pairs of nodes would take thousands of handshakes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.features.dashboard.core.traffic import STEPS_OWED, Traffic
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role

log = logging.getLogger("idunno.node")

DIRECT_MAX: Final = 15
"""A node asks up to so many others itself."""
TIMEOUT_S: Final = 2.0
SHARED_S: Final = 10.0
"""How long the leader gives out the same reports, and how long a node waits for them."""


class Step(msgspec.Struct, frozen=True):
    step: int


class Reports(msgspec.Struct, frozen=True):
    by_node: dict[NodeId, Traffic]


STEP: Final = Method("node.traffic", Step, Traffic, Role.NODE)
STEP_OF_ALL: Final = Method("cluster.traffic", Step, Reports, Role.NODE)


class StepReports:
    """This node's access to the reports of the others."""

    def __init__(self, node: NodeContext) -> None:
        self._node, self._asking = node, asyncio.Lock()
        self._shared: dict[int, tuple[Reports, float]] = {}  # by step: until when
        node.server.register(STEP_OF_ALL, self._of_all)

    async def fetch(self, step: int, nodes: Sequence[NodeId], others: int) -> dict[NodeId, Traffic]:
        """The reports of those `nodes` that respond. `others`: the number of all other members."""
        if others <= DIRECT_MAX:
            return await self._ask(step, nodes)
        if (leader := self._node.driver.leader) is None:
            return {}
        try:
            reports = await self._node.peers.to(leader).call(STEP_OF_ALL, Step(step), timeout_s=SHARED_S)
        except IdunnoError as error:
            log.info("traffic of the other nodes not fetched", extra={"error": str(error)})
            return {}
        return {node: reports.by_node[node] for node in nodes if node in reports.by_node}

    async def _ask(self, step: int, nodes: Sequence[NodeId]) -> dict[NodeId, Traffic]:
        reports, _ = await self._node.call_all(nodes, STEP, Step(step), timeout_s=TIMEOUT_S)
        return reports

    async def _of_all(self, call: Call[Step]) -> Reports:
        step, clock = call.request.step, asyncio.get_running_loop().time
        async with self._asking:
            newest = list(self._shared.items())[-STEPS_OWED:]
            self._shared = {at: (reports, until_s) for at, (reports, until_s) in newest if until_s > clock()}
            if step not in self._shared:
                reports = Reports(await self._ask(step, self._node.machine.roster.present_nodes()))
                self._shared[step] = reports, clock() + SHARED_S
            return self._shared[step][0]
