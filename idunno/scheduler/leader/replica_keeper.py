"""Keeps the log's replicas on GPUs up to date: the shell around core/placement/replicas.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from idunno.base.ids import NodeId
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.reservations import reserved
from idunno.coordinator.state_machine.schema.commands import Assign, Reserve, Unassign
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.scheduler.core.common.messages import ReplicaReport
from idunno.scheduler.core.placement.free_cards import unreserved_bytes
from idunno.scheduler.core.placement.replica_goals import Able, goals_of
from idunno.scheduler.core.placement.replicas import live_replicas, next_replicas


class ReplicaKeeper:
    """The scheduler's part for containers on GPUs. ModelHolders proposes what it returns."""

    def __init__(self, cluster: Cluster, able: Able) -> None:
        self._cluster, self.able = cluster, able
        self._reports: dict[NodeId, Sequence[ReplicaReport]] = {}
        self._held: dict[str, Counter[str]] = {}  # by each model with a version for GPUs
        self._taken = Counter[str]()  # by all of them

    @property
    def _machine(self) -> MachineState:
        return self._cluster.machine

    def model_changed(self, model: str) -> list[str]:
        """Returns the models whose room on the GPUs may have changed, the neediest first."""
        registry, before = self._machine.registry, self._held.pop(model, None)
        versions = registry.versions(model)
        if registry.replicas(model) or any(one.needs.gpu for one in versions):
            self._held[model] = reserved(registry.replicas(model))
        is_onnx = any(one.needs.gpu and not one.needs.gpus for one in versions)
        if self._held.get(model) == before and not is_onnx:
            return []
        self._taken = Counter()
        for held in self._held.values():
            self._taken.update(held)
        return sorted(self._held, key=lambda name: (sum(one.is_ready for one in registry.replicas(name)), name))

    def record_reports(self, node: NodeId, reports: Sequence[ReplicaReport]) -> list[str]:
        """Returns the models to check."""
        if self._reports.get(node) == reports:
            return []
        self._reports[node] = reports
        return [model for model, held in self._held.items() if held]

    def forget_reports(self, node: NodeId) -> None:
        self._reports.pop(node, None)

    def unreserved_bytes(self, node: NodeId) -> list[int]:
        return unreserved_bytes(self._machine, node, self._taken)

    def change(self, model: str) -> Reserve | None:
        machine = self._machine
        if model not in self._held or not (machine.registry.replicas(model) or goals_of(machine, model)):
            return None
        change = next_replicas(machine, model, goals_of(machine, model, self.able), self._reports)
        return None if change.new == change.old else change

    def worker_changes(self, record: ModelRecord, retried: Collection[NodeId]) -> list[Assign | Unassign]:
        """Every node with a replica is a worker. `retried`: those that have failed, and may try
        again. If the replica has moved away from one, it may get another."""
        machine = self._machine
        replicas = live_replicas(
            machine.registry.replicas(record.model), record.version, machine.roster.present_nodes()
        )
        settled = {one.node for one in record.workers if one.state != "failed" or one.node not in retried}
        nodes, key = {one.node for one in replicas}, (record.model, record.version)
        forgiven = set(retried) - nodes if record.state == "deployed" else set()
        return [
            *(Assign(*key, node, "it has GPUs reserved there") for node in sorted(nodes - settled)),
            *(Unassign(*key, node, "its replica has moved") for node in sorted(forgiven)),
        ]
