"""What all nodes have of one app, who may read it, and what a new volume takes over."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.base.text import some_of
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.config_changes import is_anothers
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.configs import Takeover
from idunno.coordinator.state_machine.schema.records import has_one_process
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Actor, Method, Role
from idunno.worker.discarded.records import SetRecord, has_deployment, version_of

ASK_S: Final = 5.0


class Inventory(msgspec.Struct, frozen=True):
    """One node's part."""

    running: list[SetRecord] = []
    sets: list[SetRecord] = []
    ending: list[SetRecord] = []  # they stop, or their sets are not inspected yet
    is_settled: bool = False  # the records have all writes before the request


OWN_INVENTORY: Final = Method("discarded.own-list", ByModel, Inventory, Role.NODE, provisional=True)


def may_read(machine: MachineState, actor: Actor, record: SetRecord) -> bool:
    """Whether an owner of the deployment may. A set may hold the secrets of its version."""
    if actor.may(Role.ADMIN):
        return True
    version = version_of(machine, record)
    if version is None or version.denied == trust.REVOKED:  # it has no secrets any more, but the set may
        return not record.guarded_by
    return not is_anothers(version, actor)


@dataclass(frozen=True, slots=True)
class Survey:
    """The inventories of the nodes that have responded."""

    machine: MachineState
    model: str
    inventories: dict[NodeId, Inventory]

    @classmethod
    async def of(cls, node: NodeContext, model: str) -> Survey:
        """All nodes are asked, because the log does not say which were its workers before."""
        alive = [member.node for member in node.members() if member.is_alive]
        inventories, _ = await node.call_all(alive, OWN_INVENTORY, ByModel(model), timeout_s=ASK_S)
        return cls(node.machine, model, inventories)

    @property
    def running(self) -> list[tuple[NodeId, SetRecord]]:
        return self._of_deployment({node: one.running for node, one in self.inventories.items()})

    @property
    def ending(self) -> list[tuple[NodeId, SetRecord]]:
        return self._of_deployment({node: one.ending for node, one in self.inventories.items()})

    @property
    def sets(self) -> list[tuple[NodeId, SetRecord]]:
        return self._of_deployment({node: one.sets for node, one in self.inventories.items()})

    @property
    def unknown(self) -> list[str]:
        return sorted(one.name for one in self.machine.roster.nodes() if one.node not in self.inventories)

    @property
    def may_have_files(self) -> bool:
        """Whether a process or a set has changed files, or a node has not told."""
        return bool(self.unknown) or any(one.files for _, one in (*self.running, *self.ending, *self.sets))

    def takeover(self, actor: Actor) -> Takeover | None:
        """That of a path which this owner adds; None if the app has no files. Raises Conflict with
        the reason why its files cannot be taken over."""
        roster, serving = self.machine.roster, self.machine.registry.get(self.model)
        if silent := [roster.name(one.node) for one in serving.workers if one.node not in self.inventories]:
            raise Conflict(f"its worker {some_of(silent)} does not respond")
        running, kept = self.running, [(node, one) for node, one in self.sets if not one.is_gone] + self.ending
        if len(running) > 1 or not has_one_process(serving):
            raise Conflict("it may have several processes, each with its own files")
        if not (running or kept):
            return None
        node, record = (running or kept)[-1]
        volume = self.machine.volumes.find(self.model)
        if volume is not None and volume.holder not in (None, node):
            raise Conflict(f"they are on {roster.name(node)}, and its volume is on {volume.holder_name}")
        if record.in_container != bool(serving.needs.container):
            raise Conflict("only one of their version and the serving one is a container")
        if not may_read(self.machine, actor, record):
            raise Conflict(f"version {record.version} has a GPU or another user's secrets, so that takes an admin")
        return Takeover(node, record.name)

    def _of_deployment(self, by_node: dict[NodeId, list[SetRecord]]) -> list[tuple[NodeId, SetRecord]]:
        """The oldest first."""
        found = ((node, one) for node, records in by_node.items() for one in records)
        return sorted((pair for pair in found if has_deployment(self.machine, pair[1])), key=lambda p: p[1].loaded_ns)
