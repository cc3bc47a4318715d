# `cluster.clock` and `cluster.set-clock`: shows the nodes' clocks,
# and sets the cluster's time back.
#
# Rule: only an admin sets the cluster's time back, because clocks that agree may all be wrong.
from __future__ import annotations

import logging

from idunno.base.times import iso_time
from idunno.coordinator.api import CLOCK, SET_CLOCK, ClockResponse, NodeClock, SetClock
from idunno.coordinator.state_machine.schema.commands import SetTimeBack
from idunno.membership.core.clocks import SKEW_TO_TELL_MS
from idunno.membership.detector import Membership
from idunno.node.system.clocks import Clocks
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty

log = logging.getLogger("idunno.node")


class ClockService:
    """Shows the nodes' clocks, and sets the cluster's time back."""

    def __init__(self, node: NodeContext, clocks: Clocks, membership: Membership) -> None:
        self._node, self._clocks, self._membership = node, clocks, membership
        node.server.register(CLOCK, self._tell)
        node.server.register(SET_CLOCK, self._set_back)

    async def _tell(self, call: Call[Empty]) -> ClockResponse:
        async def here(timeout_s: float) -> ClockResponse:
            await self._node.cluster.read(timeout_s)
            return self._response(set_back=False)

        return await self._node.cluster.respond_at_leader(CLOCK, call, here)

    async def _set_back(self, call: Call[SetClock]) -> ClockResponse:
        async def here(timeout_s: float) -> ClockResponse:
            shown_ms = self._clocks.shown_ms()
            if shown_ms is None or self._clocks.ahead_ms() <= SKEW_TO_TELL_MS:  # or a first attempt has done it already
                return self._response(set_back=False)
            await self._node.cluster.propose_here(
                SetTimeBack(shown_ms), actor=call.actor, request=call.request.request, timeout_s=timeout_s
            )
            log.warning("the cluster's time was set back", extra={"to": iso_time(shown_ms), "by": call.actor.name})
            return self._response(set_back=True)

        return await self._node.cluster.respond_at_leader(SET_CLOCK, call, here)

    def _response(self, *, set_back: bool) -> ClockResponse:
        skew = self._membership.skew()
        own_ms, shown_ms = self._node.wall_ms(), self._clocks.shown_ms()
        problems = {member.node: member.problem for member in self._membership.view()}
        rows = []
        for record in self._node.machine.roster.nodes():
            is_known = record.node == self._node.cluster.me or record.node in skew
            time = iso_time(own_ms + skew.get(record.node, 0)) if is_known else ""
            rows.append(NodeClock(record.name, time, problems.get(record.node, "")))
        if shown_ms is None:
            why = self._clocks.problem() or "the others' clocks are not known yet: try again in 10 s"
        else:
            why = self._clocks.problem() or "the cluster's time matches the nodes' clocks: there is nothing to do"
        return ClockResponse(
            iso_time(self._clocks.now_ms()),
            iso_time(shown_ms) if shown_ms is not None else "",
            max(0, self._clocks.ahead_ms()) / 1000,
            set_back,
            why,
            rows,
        )
