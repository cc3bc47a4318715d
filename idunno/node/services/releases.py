"""Finds out which release each node runs, where the roster does not tell (base/version.py)."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.version import UNNUMBERED, VERSION, release_of
from idunno.coordinator.messages import KNOWS
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.wire.calls import Empty, Peers

TIMEOUT_S: Final = 0.3
"""A slow node must not delay the list of members."""


class NodeReleases:
    def __init__(self, machine: ClusterStateMachine, peers: Peers) -> None:
        self._machine, self._peers = machine, peers
        self._supports: dict[tuple[NodeId, int], int] = {}  # by node and boot number

    def of(self, record: NodeRecord) -> str:
        supports = self._supports.get((record.node, record.boot), 0)
        return release_of(record.software or VERSION, supports, at_least=self._machine.roster.machine_version)

    async def learn(self, active: Collection[NodeId]) -> None:
        """Ask those of these nodes that have no number, once after each of their starts."""
        boots = [(one.node, one.boot) for one in self._machine.roster.nodes() if one.software == UNNUMBERED]
        self._supports = {boot: self._supports[boot] for boot in boots if boot in self._supports}
        await asyncio.gather(*(self._ask(*boot) for boot in boots if boot[0] in active and boot not in self._supports))

    async def _ask(self, node: NodeId, boot: int) -> None:
        with suppress(IdunnoError):  # `of` gives a range until the next attempt
            knows = await self._peers.to(node).call(KNOWS, Empty(), timeout_s=TIMEOUT_S)
            self._supports[node, boot] = knows.supports
