# `idunno upgrade`, which raises the cluster's
# state machine version to the newest that all nodes know.
#
# Rule 1: The leader polls each node for the versions that it supports. The log cannot hold that,
#         because older nodes read it too.
# Rule 2: A node that does not respond may have any release. So the version is raised only when all
#         nodes of the roster have responded.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.base.errors import Conflict, IdunnoError
from idunno.base.ids import NodeId
from idunno.base.version import VERSION
from idunno.coordinator.api import UPGRADE, UPGRADE_CHECK, Upgrade, UpgradeNode, UpgradeResponse
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.messages import KNOWS, Knows
from idunno.coordinator.state_machine.schema.commands import RaiseVersion
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.wire.calls import Actor, Call, Empty, Method, Peers, Registrar
from idunno.wire.fan_out import ask_all

CALL_S: Final = 3.0
CALLS_MAX: Final = 64
"""How many nodes are polled concurrently. A thousand nodes take a few seconds."""


class Upgrades:
    """Registers its handlers. `problem` returns why this node takes no part in the consensus; ""
    when it does."""

    def __init__(
        self, coordinator: Coordinator, peers: Peers, server: Registrar, *, problem: Callable[[], str] = lambda: ""
    ) -> None:
        self._coordinator, self._peers, self._problem = coordinator, peers, problem
        server.register(KNOWS, self._on_support_request)
        server.register(UPGRADE_CHECK, lambda call: self._at_leader(UPGRADE_CHECK, call))
        server.register(UPGRADE, lambda call: self._at_leader(UPGRADE, call))

    async def _on_support_request(self, call: Call[Empty]) -> Knows:
        return self._local_support()

    def _local_support(self) -> Knows:
        return Knows(VERSION, self._coordinator.machine.supports, self._problem())

    async def _at_leader(self, method: Method[Upgrade, UpgradeResponse], call: Call[Upgrade]) -> UpgradeResponse:
        check = method is UPGRADE_CHECK or call.request.check

        async def here(timeout_s: float) -> UpgradeResponse:
            found = await self.look(timeout_s)
            return found if check else await self._raise_version(found, call.actor, call.request.request, timeout_s)

        return await self._coordinator.respond_at_leader(method, call, here)

    async def look(self, timeout_s: float) -> UpgradeResponse:
        """Poll every node for the version that it supports. Raises NotLeader, NoQuorum."""
        machine = await self._coordinator.read(timeout_s)
        version, records = machine.roster.machine_version, machine.roster.nodes()
        known, silent = await ask_all((record.node for record in records), self._fetch_support, at_once=CALLS_MAX)
        newest = max((knows.supports for knows in known.values()), default=version)
        nodes = [_row(record, known.get(record.node) or silent[record.node], version, newest) for record in records]
        blockers = [node for node in nodes if node.why]
        if blockers:
            shown = "; ".join(f"{node.name}: {node.why}" for node in blockers[:8])
            why = f"{len(blockers)} of {len(nodes)} nodes are not ready for state machine version {newest}: {shown}"
        elif newest > version:
            why = f"all {len(nodes)} nodes support state machine version {newest}: `idunno upgrade` raises it from {version}"
        else:
            why = f"state machine version {version} is the newest that the nodes support: there is nothing to do"
        return UpgradeResponse(version, newest, not blockers, False, why, nodes)

    async def _fetch_support(self, node: NodeId) -> Knows:
        if node == self._coordinator.me:
            return self._local_support()
        return await self._peers.to(node).call(KNOWS, Empty(), timeout_s=CALL_S)

    async def _raise_version(
        self, found: UpgradeResponse, actor: Actor, request: str, timeout_s: float
    ) -> UpgradeResponse:
        if not found.ready:
            raise Conflict(found.why)
        if found.next <= found.version:
            return found
        await self._coordinator.propose_here(
            RaiseVersion(found.next), actor=actor, request=request, timeout_s=timeout_s
        )
        why = f"the state machine version is {found.next} now: releases that do not know it can no longer take part"
        return UpgradeResponse(found.next, found.next, True, True, why, found.nodes)


def _row(record: NodeRecord, response: Knows | IdunnoError, version: int, newest: int) -> UpgradeNode:
    if isinstance(response, IdunnoError):
        why = f"it does not respond ({response}): start it, or `idunno remove {record.name}`"
        return UpgradeNode(record.name, record.node, record.software, 0, why)
    why, release = response.problem, response.software
    if response.supports < newest:
        why = f"idunno {release} supports only state machine version {response.supports}: upgrade it and restart it"
    return UpgradeNode(record.name, record.node, release, response.supports, why)
