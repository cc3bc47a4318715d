"""Gives this node's processes their stop timeout, and gathers the stops of all nodes."""

from __future__ import annotations

import asyncio
from typing import Final

from idunno.base.ids import Index
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged
from idunno.features.stops.api import STOPS, AskStops, KilledProcess, StopReport
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role, left_s
from idunno.worker.stopping.stops import ProcessStop

OWN_STOPS: Final = Method("model.own-stops", AskStops, StopReport, Role.NODE)
ASK_S: Final = 2.0


class StopService:
    def __init__(self, node: NodeContext) -> None:
        self._node, self._stops = node, node.channels.stops
        self._stops.setting_of = lambda model: node.machine.configs.of(model).stop_timeout
        node.applier.subscribe(self._follow, ModelChanged)
        node.server.register(OWN_STOPS, self._own_report)
        node.server.register(STOPS, self._gather)

    def _follow(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, ModelChanged) and self._node.machine.registry.find(effect.model) is not None:
            for stop in self._stops.of(effect.model):
                stop.setting_s = self._stops.setting_of(effect.model)

    async def _own_report(self, call: Call[AskStops]) -> StopReport:
        if call.request.is_confirmed:
            await self._node.cluster.read(left_s(call))
        model, since_s = call.request.model, asyncio.get_running_loop().time() - call.request.within_s
        killed = [
            KilledProcess(one.model, one.version, self._node.name, one.pid, one.reason, one.has_volume)
            for one in self._stops.kills
            if model in ("", one.model) and one.at_s >= since_s
        ]
        phases = [self._phase(one) for one in self._stops.of(model)]
        return StopReport(killed, phases.count("draining"), phases.count("signalled"))

    def _phase(self, stop: ProcessStop) -> str:
        """The scheduler tells a worker of a replaced version only a moment later."""
        versions = self._node.machine.versions_in_use(stop.model)
        in_use = {one.version for one in versions if not one.configured.is_stopped}
        is_about_to_drain = stop.phase in ("serving", "finishing") and stop.version not in in_use
        return "draining" if is_about_to_drain else stop.phase

    async def _gather(self, call: Call[AskStops]) -> StopReport:
        nodes = [member.node for member in self._node.members() if member.is_alive]
        sent, errors = await self._node.call_all(nodes, OWN_STOPS, call.request, timeout_s=ASK_S)
        reports, machine = sent.values(), self._node.machine
        killed = [
            one
            for report in reports
            for one in report.killed
            if machine.registry.find(one.model) is None or owns(machine, call.actor, one.model)
        ]
        not_asked = (one for one in machine.roster.nodes() if one.node not in nodes)
        return StopReport(
            killed,
            draining=sum(one.draining for one in reports),
            signalled=sum(one.signalled for one in reports),
            silent=sorted(map(machine.roster.name, errors)),
            down=sorted(one.name for one in not_asked if one.presence != "stopped"),
        )
