"""Each GPU's holders, memory and use, for `members`, the dashboard and the metrics."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.api import GpuInfo, Member, active
from idunno.coordinator.state_machine import reservations
from idunno.features.gpus.core.readings import Reading
from idunno.features.gpus.service.meter import WAIT_S, CardMeter
from idunno.models.hosted.devices import CardHolder
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role
from idunno.worker.core.model_memory import ModelMemory


class AskUse(msgspec.Struct, frozen=True):
    waits: bool  # as in CardMeter.read


class Use(msgspec.Struct, frozen=True):
    """What only a GPU's own node knows, by its id."""

    readings: dict[str, Reading] = {}
    loaded: dict[str, list[str]] = {}  # as in GpuInfo


OWN_USE: Final = Method("gpus.own-use", AskUse, Use, Role.NODE)
ASK_S: Final = 0.5


class GpuReports:
    """The source of GpuInfo. Only nodes with GPUs are asked, and a silent one's use is unknown."""

    def __init__(self, node: NodeContext, meter: CardMeter, memory: ModelMemory) -> None:
        self._node, self._meter, self._memory = node, meter, memory
        node.server.register(OWN_USE, self._on_ask)

    async def add_to(self, members: Sequence[Member], *, waits: bool = True) -> list[Member]:
        """The members, with their `gpus`. `waits`: as in CardMeter.read."""
        if not any(member.devices for member in members):
            return list(members)
        nodes = [node for node, member in active(members).items() if member.devices]
        uses, _ = await self._node.call_all(nodes, OWN_USE, AskUse(waits), timeout_s=ASK_S + WAIT_S * waits)
        holders = reservations.holders(self._node.machine)
        return [
            msgspec.structs.replace(member, gpus=self._described(member.id, uses.get(member.id, Use()), holders))
            for member in members
        ]

    async def own(self) -> list[GpuInfo]:
        """Those of this node. It calls no other."""
        if not self._node.machine.roster.resources(self._node.id).devices:
            return []
        return self._described(self._node.id, await self._own_use(waits=True), reservations.holders(self._node.machine))

    async def _on_ask(self, call: Call[AskUse]) -> Use:
        return await self._own_use(waits=call.request.waits)

    async def _own_use(self, *, waits: bool) -> Use:
        readings = await self._meter.read(waits=waits)
        loaded: dict[str, set[str]] = {}
        for (name, _), model in self._memory.resident.items():
            if model.gpu is not None:
                loaded.setdefault(model.gpu.device.id, set()).add(name)
        return Use(readings, {card: sorted(names) for card, names in loaded.items()})

    def _described(
        self, node: NodeId, use: Use, holders: Mapping[reservations.Card, Iterable[CardHolder]]
    ) -> list[GpuInfo]:
        return [
            GpuInfo(
                device.id,
                device.name,
                device.memory_bytes,
                holders=list(holders.get((node, device.id), ())),
                loaded=use.loaded.get(device.id, []),
                used_bytes=use.readings.get(device.id, Reading()).used_bytes,
                utilization=use.readings.get(device.id, Reading()).utilization,
            )
            for device in self._node.machine.roster.resources(node).devices
        ]
