# Keeps the log's record of which workers hold which version up to date. It is the I/O shell around
# core/placement/holders.py.
#
# Rule 1: A model is checked when it or the roster has changed, or when a proposal about it has
#         ended: at once if that changed something, otherwise at the next tick.
# Rule 2: Only a few models are checked in one turn of the loop, because there may be a thousand
#         models and a hundred nodes.
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Final

from idunno.base.ids import NodeId
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.commands import Assign, Deploy, Unassign
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    JobRecord,
    ModelRecord,
    NodeRecord,
    deployer_of,
    has_one_process,
)
from idunno.models.hosted.network import NetworkFor, NetworkSupport
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.core.common.messages import Key, ReplicaReport
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.placement import holders
from idunno.scheduler.core.placement.assignments import Assigned
from idunno.scheduler.core.placement.companions import Companions, Holding
from idunno.scheduler.core.placement.failed_setups import FailedSetups
from idunno.scheduler.core.placement.placement import Move
from idunno.scheduler.leader.proposals import Proposals
from idunno.scheduler.leader.replica_keeper import ReplicaKeeper
from idunno.scheduler.state.unconfined import Unconfined, is_trusted

MODELS_PER_TURN: Final = 20
"""Models checked in one turn of the loop: about 2 ms with 100 nodes."""
ANY_VERSION: Final = NetworkSupport()


class ModelHolders:
    """`schedule` requests a call of `arrange` in the next turn of the loop."""

    def __init__(
        self,
        cluster: Cluster,
        me: NodeId,
        config: SchedulerConfig,
        dispatch: Dispatch,
        assigned: Assigned,
        proposals: Proposals,
        *,
        now_ms: Callable[[], int],
        schedule: Callable[[], None],
    ) -> None:
        self._cluster, self._me, self._config = cluster, me, config
        self._dispatch, self._assigned, self._proposals = dispatch, assigned, proposals
        self._now_ms, self._schedule = now_ms, schedule
        self._failed_setups, self.unconfined = FailedSetups(), Unconfined()
        self._networks: dict[NodeId, NetworkSupport] = {}  # as their last polls said
        self._lack_python: dict[NodeId, set[Key]] = {}  # likewise, and as their reports said since
        self.mismatched: dict[NodeId, list[str]] = {}  # as in each worker's last poll
        self.restarts: dict[NodeId, dict[str, int]] = {}  # likewise
        # Workers that may try again to set up a version that they failed to set up.
        self._may_retry: dict[tuple[str, int], set[NodeId]] = {}
        self._moves_from: dict[tuple[str, int], NodeId] = {}  # the worker that each version last left
        self.due: dict[str, None] = {}  # the models to check now
        self.later: set[str] = set()  # the models to check at the next tick
        self._companions = Companions()
        self.replicas = ReplicaKeeper(cluster, lambda record: self.able(record, deployer_of(record)))
        for job in cluster.machine.ledger.unfinished():
            self.job_opened(job)
        for record in cluster.machine.registry.models():
            self.model_changed(record.model)

    def model_changed(self, model: str) -> None:
        versions = self._cluster.machine.registry.versions(model)
        self._failed_setups.changed(model, versions, self._now_ms())
        held = {(one.version, worker.node) for one in versions for worker in one.workers}
        self._moves_from = {
            key: node for key, node in self._moves_from.items() if key[0] != model or (key[1], node) in held
        }
        self.due.update(dict.fromkeys((*self.replicas.model_changed(model), model, *self._companions.partners(model))))

    def record_replicas(self, node: NodeId, reports: Sequence[ReplicaReport]) -> None:
        if models := self.replicas.record_reports(node, reports):
            self.due.update(dict.fromkeys(models))
            self._schedule()

    def job_opened(self, job: JobRecord) -> None:
        if job.application is not None:
            self._companions.add(job.job, (job.model, job.model_version), job.application.versions)
            self.due.update(dict.fromkeys(self._companions.partners(job.model)))

    def job_ended(self, job: str) -> None:
        self.due.update(dict.fromkeys(self._companions.remove(job)))

    def check(self, model: str) -> None:
        self.due[model] = None

    def check_all(self) -> None:
        # Models that already wait keep their place. If the roster changes all the time, the last
        # models by name would otherwise never get a turn.
        self.due.update(dict.fromkeys(record.model for record in self._cluster.machine.registry.models()))

    def tick(self) -> None:
        due = self._failed_setups.due(self._now_ms())
        self._may_retry |= due  # a model with a proposal in flight has not had its turn yet
        self.due.update(dict.fromkeys(sorted(self.later | {model for model, _ in due})))
        self.later.clear()

    def move(self, move: Move) -> None:
        """The version gets one worker too many, and loses the old one when the new one is ready."""
        self._moves_from[move.key] = move.source
        self._propose(Assign(*move.key, move.node, move.why))

    def record_network(self, node: NodeId, network_for: NetworkFor, *, has_relay: bool) -> None:
        support = ANY_VERSION if network_for == "all" else NetworkSupport(network_for, has_relay)
        if self._networks.get(node, ANY_VERSION) != support:
            self._networks[node] = support
            self.check_all()

    def record_pythons(self, node: NodeId, lacking: set[Key]) -> None:
        """`lacking`: the versions whose interpreter the node cannot get."""
        self.due.update(dict.fromkeys(sorted(model for model, _ in self._lack_python.pop(node, set()) ^ lacking)))
        if lacking:
            self._lack_python[node] = lacking

    def has_other_for(self, record: ModelRecord, node: NodeId) -> bool:
        """Record that the node lacks the version's Python. Returns whether another may have it."""
        self._lack_python.setdefault(node, set()).add((record.model, record.version))
        others = set(self.candidates(record, deployer_of(record))) - self._without_python(record)
        return bool(others - self.paused_for(record.model))

    def candidates(self, version: ModelRecord | Deploy, deployer: str) -> list[NodeId]:
        """The present nodes that may hold this version."""
        machine = self._cluster.machine
        if (holder := machine.holder_of(version.model)) is None:
            return self._eligible(version, deployer)
        return [node for node in self.able(version, deployer) if node == holder]

    def able(self, version: ModelRecord | Deploy, deployer: str) -> list[NodeId]:
        """The present nodes that could run it, wherever its volume is, with the scheduler last."""
        nodes = holders.eligible(self._nodes_for(version, deployer), self._me, "always")
        return self.unconfined.candidates(nodes, self._cluster.machine.roster, deployer, version.runtime)

    def _eligible(self, version: ModelRecord | Deploy, deployer: str) -> list[NodeId]:
        roster = self._cluster.machine.roster
        is_limited = version.needs or self._has_ports(version) or self._without_python(version)
        choose = holders.eligible_among if is_limited else holders.eligible
        nodes = choose(self._nodes_for(version, deployer), self._me, self._config.scheduler_works)
        return self.unconfined.candidates(nodes, roster, deployer, version.runtime)

    def paused_for(self, model: str) -> frozenset[NodeId]:
        """The nodes that get no new version of it. None could stand in for a volume's holder."""
        return frozenset() if self._cluster.machine.holder_of(model) else self._dispatch.paused

    def gets_requests(self, record: ModelRecord) -> bool:
        """Whether requests go to this version."""
        return any(one.version == record.version for one in self._cluster.machine.requested_versions(record.model))

    def arrange(self) -> None:
        """Propose what is to change about the workers of the next few models that are due."""
        if not self.due:
            return
        machine = self._cluster.machine
        present = set(machine.roster.present_nodes())
        load = self._assigned.load()
        busy = {subject[1] for subject in self._proposals.in_flight if subject[0] == "deploy"}
        for model in list(islice(self.due, MODELS_PER_TURN)):
            del self.due[model]
            if model in busy:
                continue  # decide again when the proposal that is in flight has ended
            if (change := self.replicas.change(model)) is not None:
                written = partial(self._on_written, model)
                self._proposals.begin(("deploy", model), self._proposals.write_replicas(change), written)
                continue
            for record in machine.registry.versions(model):
                for command in self._changes(record, present, load):
                    self._propose(command)
        if self.due:
            self._schedule()

    # -- inside ------------------------------------------------------------------------------------

    def _changes(
        self, record: ModelRecord, present: set[NodeId], load: Mapping[NodeId, int]
    ) -> list[Assign | Unassign]:
        """What to change now about the workers that hold this version."""
        if record.denied or record.configured.is_stopped:
            return []
        if record.needs.gpus:
            return self.replicas.worker_changes(record, self._may_retry.pop((record.model, record.version), set()))
        if record.needs and (unfit := holders.drop_unfit(record, self._fit(record))):
            return unfit
        model, version = record.model, record.version
        able = self.candidates(record, deployer_of(record))
        machine, paused = self._cluster.machine, self.paused_for(model)
        pending, retried = machine.registry.pending(model), self._may_retry.pop((model, version), set())
        if not self.gets_requests(record) and (pending is None or version != pending.version):
            if not machine.ledger.needs(model, version):
                serving = machine.registry.get(model).version
                why = f"{record.unloaded_by} has unloaded it" if record.unloaded_by else f"version {serving} serves"
                return holders.unload(record, f"{why}, and no job needs version {version}")
        elif record.state == "failed" and (record is pending or record.before == NEVER_SERVED):
            return []  # its deploy or rollback has reported failure
        source = self._moves_from.get((model, version))
        name, zone = machine.roster.name, machine.roster.zone
        commands = holders.changes(record, able, present, load, name, zone, retried, paused, source)
        return holders.also_on(
            record, commands, sorted(self._companions.nodes((model, version), self._holding)), retried
        )

    def _holding(self, version: tuple[str, int]) -> Holding:
        record = self._cluster.machine.registry.version(*version)
        if record is None:
            return Holding(set(), set(), set(), set())
        failed = {worker.node for worker in record.workers if worker.state == "failed"}
        roster, deployer = self._cluster.machine.roster, deployer_of(record)
        fit = sorted(self._fit(record).intersection(roster.present_nodes()))
        able = set(self.unconfined.candidates(fit, roster, deployer, record.runtime)) - self._dispatch.paused
        workers = {worker.node for worker in record.workers} - failed
        if has_one_process(record) or record.needs.gpus:
            able &= workers
        return Holding(workers, failed, able, set(self.candidates(record, deployer)))

    def _has_ports(self, version: ModelRecord | Deploy) -> bool:
        return bool(version.access.ports or self._cluster.machine.configs.of(version.model).network)

    def _without_python(self, version: ModelRecord | Deploy) -> set[NodeId]:
        if isinstance(version, Deploy):
            return set()
        return {node for node, keys in self._lack_python.items() if (version.model, version.version) in keys}

    def _fit(self, record: ModelRecord) -> set[NodeId]:
        return {node.node for node in self._nodes_for(record, deployer_of(record))}

    def _nodes_for(self, version: ModelRecord | Deploy, deployer: str) -> list[NodeRecord]:
        """The nodes that meet its needs, and would give it its Python and ports. If none would,
        they are all tried, so that the deployer sees their reasons."""
        roster = self._cluster.machine.roster
        fit = fitting.nodes_for(roster, version)
        if need := fitting.gpu_bytes(version.needs, version.files):
            fit = [node for node in fit if max(self.replicas.unreserved_bytes(node.node)) >= need]
        if without := self._without_python(version):
            fit = [node for node in fit if node.node not in without] or fit
        if not self._has_ports(version):
            return fit
        is_container, is_admin = bool(version.needs.container), is_trusted(roster, deployer)

        def gives_ports(node: NodeRecord) -> bool:
            return self._networks.get(node.node, ANY_VERSION).takes(is_container=is_container, is_admin=is_admin)

        return list(filter(gives_ports, fit)) or fit

    def _propose(self, command: Assign | Unassign) -> None:
        subject = "deploy", command.model, command.version, command.node
        self._proposals.begin(
            subject, self._proposals.write_decision(command), partial(self._on_written, command.model)
        )

    def _on_written(self, model: str, changed: bool) -> None:
        if changed:
            self.check(model)
            self._schedule()
        else:
            self.later.add(model)
