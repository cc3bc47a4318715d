"""A holder's search for a secondary, up to the connection. choosing.py has the rules."""

from __future__ import annotations

import asyncio
import socket
from typing import Final, NamedTuple

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.records import NodeRecord, may_work
from idunno.worker.secondaries import api, links
from idunno.worker.secondaries.choosing import ROUND_TRIP_MAX_S, Candidate, Chooser
from idunno.worker.secondaries.roles import Pairing
from idunno.worker.secondaries.surroundings import Surroundings
from idunno.worker.volumes.holding import Holding, lease_clock_s

ASK_S: Final = 20.0
"""The candidate may have to remove an earlier folder first."""
ALL_AWAY: Final = "no other worker that could run it is up: see `idunno members`"


class Lack(NamedTuple):
    """Why a volume has no secondary, as in ReportSecondary."""

    why: str = ""
    is_obstructed: bool = False
    filling: NodeId | None = None


class Found(NamedTuple):
    """A node that waits for the stream."""

    node: NodeRecord
    key: bytes
    link: socket.socket


class Search:
    """That of one volume. Its coroutines raise Conflict once the holding is over."""

    def __init__(self, surroundings: Surroundings, holding: Holding) -> None:
        self._surroundings, self._holding, self._machine = surroundings, holding, holding.machine
        self._chooser = Chooser()

    async def obstacle(self, *, in_container: bool) -> Lack:
        """Why the volume could have no secondary, even if all nodes were present."""
        model = self._holding.model
        if self._machine.configs.of(model).no_secondary or not self._machine.has_volume(model):
            return Lack("it is not wanted")
        why = await self._why_none_near() or await self._surroundings.why_no_mount(in_container=in_container)
        return Lack(why, is_obstructed=bool(why))

    async def connect(self, pairing: Pairing, size: int, marks: list[str]) -> Found | Lack:
        """Each node gets one attempt."""
        left = {node.node: node for node in self._others() if node.presence == "present"}
        if not (present := list(left.values())):
            return Lack(ALL_AWAY, is_obstructed=True)
        while True:
            choice = self._chooser.choose(self._candidates(present), lease_clock_s(), self._holding.record.target)
            if choice.node is None or (node := left.pop(choice.node, None)) is None:
                return Lack(choice.why_none or ALL_AWAY, choice.is_obstructed)
            if await self._surroundings.measure(node) <= ROUND_TRIP_MAX_S:
                try:
                    return await self._ask(node, api.AskToPair(*pairing, size, marks))
                except IdunnoError as error:
                    self.on_failed(node.node, f"{node.name} cannot be its secondary: {error}")

    def is_near(self, node: NodeId) -> bool:
        """As far as that is known."""
        return self._surroundings.round_trip_s(node) <= ROUND_TRIP_MAX_S

    def has_better_than(self, node: NodeId) -> bool:
        """Whether it cannot run the version that serves by now, while another node could."""
        others = self._others()
        return all(one.node != node for one in others) and any(one.presence == "present" for one in others)

    def on_failed(self, node: NodeId, why: str) -> None:
        self._chooser.on_failed(node, why, lease_clock_s())

    async def _why_none_near(self) -> str:
        """A start waits for this, so it measures as little as it can."""
        others, secondary = self._others(), self._holding.record.secondary
        if any(node.node == secondary or node.presence != "present" for node in others):
            return ""
        for some in (others[:1], others[1:]):
            if any(one <= ROUND_TRIP_MAX_S for one in await asyncio.gather(*map(self._surroundings.measure, some))):
                return ""
        return self._chooser.choose(self._candidates(others), lease_clock_s()).why_none

    def _others(self) -> list[NodeRecord]:
        """The nodes beside this one that could run the serving version, present or not."""
        roster = self._machine.roster
        nodes = [node for node in roster.nodes() if node.node != self._holding.node.id]
        for serving in self._machine.volume_versions(self._holding.model)[-1:]:
            fit = {node.node for node in fitting.nodes_for(roster, serving)}
            if serving.needs.container:  # a node that has just started still checks its Podman
                fit |= {node.node for node in nodes if roster.resources(node.node).containers is None}
            nodes = [node for node in nodes if node.node in fit]
        return nodes

    def _candidates(self, nodes: list[NodeRecord]) -> list[Candidate]:
        me, volumes, now_ms = self._holding.node.id, self._machine.volumes, self._holding.node.now_ms()
        zone = self._machine.roster.node(me).zone
        return [
            Candidate(
                node.node,
                node.name,
                is_in_other_zone=node.zone != zone,
                is_paused=not may_work(node, now_ms),
                volumes=len(volumes.held_by(node.node)) + len(volumes.mirrored_by(node.node)),
                round_trip_s=self._surroundings.round_trip_s(node.node),
                is_leader=node.node == self._surroundings.leader(),
            )
            for node in nodes
        ]

    async def _ask(self, node: NodeRecord, request: api.AskToPair) -> Found:
        invitation = await self._surroundings.peers.to(node.node).call(api.PAIR, request, timeout_s=ASK_S)
        return Found(node, invitation.key, await links.dial(node.address, invitation.token))
