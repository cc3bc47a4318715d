# Gathers the inputs of core/placement/placement.py, and carries out its decisions.
from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from idunno.base.ids import NodeId
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.records import (
    ModelRecord,
    counts_of,
    deployer_of,
    has_one_process,
)
from idunno.scheduler.core.common.messages import Key
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE
from idunno.scheduler.core.placement.demand import RecentDemand, Use
from idunno.scheduler.core.placement.placement import Change, Keep, Move, Shortage, State, Version, Worker, place
from idunno.scheduler.leader.model_holders import ModelHolders

INTERVAL_MS: Final = 1_000
"""The interval of decisions, and of the gateways' reports."""


def _minimum(record: ModelRecord) -> int:
    """The workers that keep it loaded. An app's only process may hold state, or work by itself."""
    if record.configured.sleep_after:
        return 0
    if record.needs.gpus:
        return sum(worker.state == "ready" for worker in record.workers)
    return 1 if has_one_process(record) else counts_of(record).minimum


class Autoscaler:
    def __init__(self, cluster: Cluster, dispatch: Dispatch, holders: ModelHolders, now_ms: Callable[[], int]) -> None:
        self._cluster, self._dispatch, self._holders, self._now_ms = cluster, dispatch, holders, now_ms
        self.demand = RecentDemand()
        self._began_ms = self._due_ms = now_ms()
        self._changed_ms: dict[Key, int] = {}
        self._gave_way_ms: dict[Key, dict[NodeId, int]] = {}
        self._serving: dict[str, int] = {}  # the version of each model
        self._with_minimum: set[str] = set()
        for record in cluster.machine.registry.models():
            self.model_changed(record.model)

    def model_changed(self, model: str) -> None:
        registry = self._cluster.machine.registry
        record, before = registry.find(model), self._serving.pop(model, None)
        self._with_minimum.discard(model)
        if record is None:
            return
        self._serving[model] = record.version
        if any(_minimum(one) for one in registry.versions(model)):
            self._with_minimum.add(model)
        if before is not None and before != record.version and not record.configured.sleep_after:
            self._dispatch.kept.transfer((model, before), (model, record.version))
            self._changed_ms[model, record.version] = self._now_ms()

    def tick(self) -> bool:
        """Returns whether the kept models of any worker have changed."""
        now_ms = self._now_ms()
        if now_ms < self._due_ms:
            return False
        self._due_ms = max(now_ms, self._due_ms + INTERVAL_MS)
        changes = place(self._state(now_ms), now_ms)
        for change in changes:
            self._apply(change, now_ms)
        return any(isinstance(change, Keep) for change in changes)

    # -- inside ------------------------------------------------------------------------------------

    def _state(self, now_ms: int) -> State:
        dispatch, registry = self._dispatch, self._cluster.machine.registry
        uses, kept = self.demand.uses(now_ms), dispatch.kept.by_version()
        keys = {*uses, *kept}
        keys.update((model, self._serving[model]) for model in dispatch.queues.order() if model in self._serving)
        keys.update((model, one.version) for model in self._with_minimum for one in registry.versions(model))
        self._changed_ms = {key: at_ms for key, at_ms in self._changed_ms.items() if key in keys}
        self._gave_way_ms = {key: at_ms for key, at_ms in self._gave_way_ms.items() if key in keys}
        if not keys:
            return State({}, [], self._began_ms)
        workers = {
            node: Worker(worker.name, worker.slots, seen.memory, seen.models, self._cluster.machine.roster.zone(node))
            for node, worker in dispatch.workers.items()
            if node not in dispatch.paused and (seen := dispatch.switching.loaded_view(node)) is not None
        }
        records = {key: registry.version(*key) for key in sorted(keys)}
        # While a model is on its way to a worker, that one still looks idle, and the old one
        # shared.
        is_moving = any(one.state == "assigned" for record in records.values() if record for one in record.workers)
        targets = set() if is_moving else set(workers)
        versions = []
        for key, record in records.items():
            if record is not None and self._holders.gets_requests(record):
                versions.append(self._version(record, workers, targets, uses.get(key, {}), kept.get(key, {})))
            elif key in kept:
                versions.append(Version(key=key, holders=frozenset(), need=0, kept=kept[key]))
        return State(workers, versions, self._began_ms, dispatch.gpus)

    def _version(
        self,
        record: ModelRecord,
        workers: Mapping[NodeId, Worker],
        targets: set[NodeId],
        use: Mapping[NodeId, Use],
        kept: Mapping[NodeId, int],
    ) -> Version:
        key, switching = (record.model, record.version), self._dispatch.switching
        serves = self._serving.get(record.model) == record.version
        queries = self._cluster.machine.ledger.pending_rows(record.model) if serves else 0
        tried = {worker.node for worker in record.workers}
        return Version(
            key=key,
            holders={worker.node for worker in record.workers if worker.state == "ready" and worker.node in workers},
            need=switching.need(key),
            load_ms=switching.load_ms(*key) or 0,
            weight=record.weight / WEIGHT_ONE,
            workers_min=_minimum(record),
            work_s=queries * switching.query_us(*key) / 1e6,
            use=use,
            kept=kept,
            changed_ms=self._changed_ms.get(key),
            yielded_ms=self._gave_way_ms.get(key, {}),
            move_targets=targets.intersection(self._holders.candidates(record, deployer_of(record))) - tried,
            is_confined=bool(record.needs),
            has_one_process=has_one_process(record) or bool(record.needs.gpus),
            sleep_after_ms=record.configured.sleep_after * 1000,
        )

    def _apply(self, change: Change, now_ms: int) -> None:
        dispatch, (model, version) = self._dispatch, change.key
        if isinstance(change, Shortage):
            dispatch.decisions.record(f"{model} v{version}: {change.why}", model)
            return
        self._changed_ms[change.key] = now_ms
        if isinstance(change, Move):
            self._holders.move(change)
            return
        if change.yields:
            self._gave_way_ms.setdefault(change.key, {})[change.node] = now_ms
        dispatch.kept.keep(change.node, change.key, change.processes)
        name = self._cluster.machine.roster.name(change.node)
        what = f"keeps {model} v{version} loaded, processes: {change.processes}"
        if not change.processes:
            what = f"may unload {model} v{version}"
        dispatch.decisions.record(f"{name} {what}: {change.why}", model, change.node)
