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
        self._held: dict[str, Counter[str]] = {}  # by each model with a version that reserves GPUs
        self._onnx_models: dict[str, bool] = {}  # those with a version that takes turns on them
        self._taken = Counter[str]()  # by all of them

    @property
    def _machine(self) -> MachineState:
        return self._cluster.machine

    def model_changed(self, model: str) -> list[str]:
        """Returns the models whose room on the GPUs may have changed, the neediest first."""
        registry, before = self._machine.registry, self._held.pop(model, Counter[str]())
        versions, held = registry.versions(model), reserved(registry.replicas(model))
        if held or any(one.needs.gpus for one in versions):
            self._held[model] = held
        was_onnx = self._onnx_models.pop(model, False)
        if is_onnx := any(one.needs.gpu and not one.needs.gpus for one in versions):
            self._onnx_models[model] = True
        if held == before and not (was_onnx or is_onnx):
            return []
        self._taken.update(held)
        self._taken.subtract(before)
        reserving = sorted(self._held, key=lambda name: (sum(one.is_ready for one in registry.replicas(name)), name))
        return reserving if held == before else [*reserving, *self._onnx_models]

    def record_reports(self, node: NodeId, reports: Sequence[ReplicaReport]) -> list[str]:
        """Returns the models to check."""
        before, self._reports[node] = self._reports.get(node), reports
        if before is None:  # it may have lost a replica that the log has as ready
            replicas = self._machine.registry.replicas
            return [model for model in self._held if any(one.node == node for one in replicas(model))]
        return sorted({report.model for report in set(before) ^ set(reports)})

    def forget_reports(self, node: NodeId) -> None:
        self._reports.pop(node, None)

    def unreserved_bytes(self, node: NodeId) -> list[int]:
        return unreserved_bytes(self._machine, node, self._taken)

    def change(self, model: str) -> Reserve | None:
        if model not in self._held:
            return None
        change = next_replicas(self._machine, model, goals_of(self._machine, model, self.able), self._reports)
        return None if change.new == change.old else change

    def worker_changes(self, record: ModelRecord, retried: Collection[NodeId]) -> list[Assign | Unassign]:
        """Every node with a replica is a worker. `retried`: those that have failed, and may try
        again. One whose replica has moved may get another, but not while the version fails
        elsewhere too: the replica would alternate between them."""
        machine = self._machine
        replicas = live_replicas(
            machine.registry.replicas(record.model), record.version, machine.roster.present_nodes()
        )
        settled = {one.node for one in record.workers if one.state != "failed" or one.node not in retried}
        nodes, key = {one.node for one in replicas}, (record.model, record.version)
        has_replica = any(one.version == record.version for one in machine.registry.replicas(record.model))
        forgiven = set(retried) - nodes if has_replica and all(one.is_ready for one in replicas) else set()
        return [
            *(Assign(*key, node, "it has GPUs reserved there") for node in sorted(nodes - settled)),
            *(Unassign(*key, node, "its replica has moved") for node in sorted(forgiven)),
        ]
