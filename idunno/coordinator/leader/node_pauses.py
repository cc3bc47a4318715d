# The leader's part of `idunno pause` and `idunno resume`, which decide whether a node gets work.
from __future__ import annotations

from functools import partial
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.times import iso_time
from idunno.coordinator.api import NODE_PAUSE, NODE_RESUME, NodePause, PauseNode, ResumeNode
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.views import node_pause
from idunno.wire.calls import Actor, Call, Registrar

PAUSE_MAX_MS: Final = 100 * 366 * 86_400_000
"""The longest pause that has an end: about 100 years."""


class NodePauses:
    """Registers its handlers."""

    def __init__(self, coordinator: Coordinator, registrar: Registrar) -> None:
        self._coordinator = coordinator
        registrar.register(NODE_PAUSE, self._pause)
        registrar.register(NODE_RESUME, self._resume)

    async def _pause(self, call: Call[PauseNode]) -> NodePause:
        request = call.request

        async def here(timeout_s: float) -> NodePause:
            now_ms = self._coordinator.now_ms()
            until_ms = request.until_ms or (now_ms + request.for_ms if request.for_ms else 0)
            if until_ms and not now_ms < until_ms <= now_ms + PAUSE_MAX_MS:
                raise InvalidArgument(
                    f"a pause must end in the future, within 100 years, not at {iso_time(until_ms)}: "
                    f"the cluster's time is {iso_time(now_ms)}"
                )
            return await self._set(request, call.actor, timeout_s, paused=True, until_ms=until_ms)

        return await self._coordinator.respond_at_leader(NODE_PAUSE, call, here)

    async def _resume(self, call: Call[ResumeNode]) -> NodePause:
        here = partial(self._set, call.request, call.actor, paused=False)
        return await self._coordinator.respond_at_leader(NODE_RESUME, call, here)

    async def _set(
        self, request: PauseNode | ResumeNode, actor: Actor, timeout_s: float, *, paused: bool, until_ms: int = 0
    ) -> NodePause:
        machine = await self._coordinator.read(timeout_s)
        node = machine.roster.resolve(request.node)
        command = c.PauseNode(node.node, paused, until_ms)
        await self._coordinator.propose_here(command, actor=actor, request=request.request, timeout_s=timeout_s)
        return node_pause(machine.roster.node(node.node), self._coordinator.now_ms())
