"""Finds out which release each node runs, where the roster does not tell (base/compat.py)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from idunno.base.compat import UNNUMBERED, release_of
from idunno.base.ids import NodeId
from idunno.base.version import VERSION
from idunno.coordinator.messages import KNOWS
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.wire.calls import Empty, Peers
from idunno.wire.fan_out import ask_all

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
        unknown = {node: boot for node, boot in boots if node in active and (node, boot) not in self._supports}
        # For a silent node, `of` gives a range until the next attempt.
        known, _ = await ask_all(unknown, lambda node: self._peers.to(node).call(KNOWS, Empty(), timeout_s=TIMEOUT_S))
        self._supports |= {(node, unknown[node]): knows.supports for node, knows in known.items()}
