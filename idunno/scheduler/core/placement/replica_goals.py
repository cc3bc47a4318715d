"""How many replicas on GPUs each version of a deployment is to have, and on which nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from idunno.base.errors import InvalidArgument
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.commands import NEW_VERSION
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    ModelRecord,
    counts_of,
    has_one_process,
    may_work,
)
from idunno.models.hosted.needs import Needs
from idunno.models.hosted.replication import WorkerCounts

REPLICAS_MAX: Final = 200
"""Of one version. Each change writes the deployment's whole list to the log."""

type Role = Literal["pending", "serving", "pinned", "superseded"]
"""In the order in which they get free cards. A canary or shadow counts as pinned."""
ROLES: Final = ("pending", "serving", "pinned", "superseded")
type Able = Callable[[ModelRecord], Sequence[NodeId]]
"""The present nodes that could run a version, best first, as only the scheduler knows them."""


@dataclass(frozen=True, slots=True)
class Goal:
    """What one version asks for. A version without one loses its replicas."""

    version: int
    role: Role
    needs: Needs
    wanted: int
    fit: frozenset[NodeId]  # where a replica may stay, also while the node is away
    open: tuple[NodeId, ...]  # where it may get another, best first
    has_job: bool = False  # its last replica must stay
    failed: Mapping[NodeId, str] = field(default_factory=dict)  # the errors of its workers
    is_deployed: bool = False


def replicas_wanted(counts: WorkerCounts) -> int:
    return min(max(1, counts.wanted, counts.minimum), counts.maximum or REPLICAS_MAX, REPLICAS_MAX)


def checked_replicas(counts: WorkerCounts) -> int:
    """For a deploy. Raises InvalidArgument."""
    if max(counts.wanted, counts.minimum) > REPLICAS_MAX:
        raise InvalidArgument(f"a container on GPUs may have at most {REPLICAS_MAX} replicas: lower `--workers`")
    return replicas_wanted(counts)


def replicas_of(record: ModelRecord) -> int:
    return 1 if has_one_process(record) else replicas_wanted(counts_of(record))


def goals_of(machine: MachineState, model: str, able: Able | None = None, *, abandon: bool = False) -> list[Goal]:
    """`abandon`: as a deploy or a rollback leaves them, which ends an unfinished one."""
    goals = []
    for record in machine.registry.versions(model):
        if record.needs.gpus and (role := _role(machine, record, abandon=abandon)):
            has_job = machine.ledger.needs(model, record.version)
            fit, open_nodes = _nodes(machine, record, None if able is None else able(record))
            failed = {worker.node: worker.error for worker in record.workers if worker.state == "failed"}
            goals.append(
                Goal(
                    record.version,
                    role,
                    record.needs,
                    int(has_job) if role == "superseded" else replicas_of(record),
                    fit,
                    tuple(node for node in open_nodes if node not in failed),
                    has_job,
                    failed,
                    record.state == "deployed",
                )
            )
    return sorted(goals, key=lambda goal: ROLES.index(goal.role))


def next_goal(
    machine: MachineState,
    version: fitting.Version,
    wanted: int,
    *,
    is_trial: bool,
    able: Sequence[NodeId] | None = None,
) -> Goal:
    """That of a version which is about to be deployed, rolled back to, or loaded again."""
    number = version.version if isinstance(version, ModelRecord) else NEW_VERSION
    return Goal(number, "pinned" if is_trial else "pending", version.needs, wanted, *_nodes(machine, version, able))


def _role(machine: MachineState, record: ModelRecord, *, abandon: bool) -> Role | None:
    model, version, registry = record.model, record.version, machine.registry
    serving, pending, rollout = registry.get(model), registry.pending(model), registry.rollout(model)
    is_first = record.before == NEVER_SERVED
    if record.configured.is_stopped:
        return None
    if record.denied or (record.state == "failed" and (is_first or record is pending)):
        return None
    if record is serving and not record.unloaded_by:
        is_ending = abandon or (pending is not None and pending.state != "failed")
        if is_ending and machine.applications.pins(model, version):
            return "pinned"
        return None if abandon and is_first else "serving"
    if record is pending and not abandon:
        return "pending"
    is_trial = rollout is not None and rollout.version == version and not abandon
    if (is_trial or machine.applications.pins(model, version)) and not record.unloaded_by:
        return "pinned"
    return "superseded" if not is_first or machine.ledger.needs(model, version) else None


def _nodes(
    machine: MachineState, version: fitting.Version, able: Sequence[NodeId] | None
) -> tuple[frozenset[NodeId], tuple[NodeId, ...]]:
    """`fit` and `open` of its goal. A volume's holder takes replicas even while it is paused."""
    holder, roster = machine.holder_of(version.model), machine.roster
    fit = {node.node: node for node in fitting.nodes_for(machine.roster, version) if holder in (None, node.node)}
    usable = [node for node in (fit if able is None else able) if node in fit and fit[node].presence == "present"]
    # A node that has just restarted reports its cards before its support for containers.
    unreported = (node.node for node in roster.nodes() if roster.resources(node.node).containers is None)
    return frozenset((*fit, *unreported)), tuple(
        node for node in usable if holder or may_work(fit[node], machine.now_ms)
    )
