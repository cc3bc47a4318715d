"""Whether a version has room on the GPUs, and else who holds them. The functions are pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.commands import Reserve
from idunno.coordinator.state_machine.schema.records import ModelRecord, Replica
from idunno.scheduler.api.calls import ReplicaInfo
from idunno.scheduler.core.placement.free_cards import FreeCards, has_unreserved_room, present_nodes_for
from idunno.scheduler.core.placement.replica_goals import Able, Goal, goals_of, next_goal, replicas_of
from idunno.scheduler.core.placement.replicas import live_replicas, next_replicas

HOW_TO_FREE: Final = "undeploy a holder, give it fewer `--workers`, or add a GPU"


def first_replicas(machine: MachineState, model: str, goal: Goal, refusal: str, able: Able | None = None) -> Reserve:
    """The change that begins a deploy or a rollback. Raises Conflict unless all of the version's
    replicas will fit, beside those of the deployment that must stay."""
    others = [one for one in goals_of(machine, model, able, abandon=True) if one.version != goal.version]
    goals = [goal, *others] if goal.role == "pending" else [*others, goal]
    change, free = next_replicas(machine, model, goals, {}), FreeCards(machine, model)
    staying = {one.version for one in others if one.role == "pinned" or goal.role == "pinned"}
    count = _count_fitting(free, goal, [one for one in change.new if one.version in staying])
    if count == goal.wanted and any(one.version == goal.version for one in change.new):
        return change
    if count == goal.wanted:
        raise Conflict(
            f"{refusal}, because no GPU is free, and unfinished jobs need the replica that it would replace: "
            "wait for them, or cancel them; see `idunno jobs`"
        )
    what = f"each of its {goal.wanted} replicas needs" if goal.wanted > 1 else "it needs"
    room = f"only {count} would fit" if count else "there is no room"
    if staying.intersection(one.version for one in change.new):
        room += " beside its versions that must keep running, as for a canary or an application"
    holders = free.who_holds(goal.open) or "every node that fits is paused"
    raise Conflict(f"{refusal}, because {what} {goal.needs.gpu_text}, and {room} ({holders}): {HOW_TO_FREE}")


def check_return(machine: MachineState, record: ModelRecord, refusal: str) -> None:
    """A version that is rolled back to, or loaded again, needs room for one replica. Raises
    Conflict."""
    if why := why_all_reserved(machine, record):
        raise Conflict(f"{refusal}, because {why}")
    if record.needs.gpus and all(one.version != record.version for one in machine.registry.replicas(record.model)):
        first_replicas(machine, record.model, next_goal(machine, record, 1, is_trial=False), refusal)


def causes_outage(machine: MachineState, record: ModelRecord) -> bool:
    """Whether the version is pending, and has stopped the last replica of the serving one."""
    if not record.needs.gpus or record is not machine.registry.pending(record.model) or record.state == "failed":
        return False
    replicas = machine.registry.replicas(record.model)
    if all(one.version != record.version for one in replicas):  # a rollback gets its first one a moment later
        replicas = next_replicas(machine, record.model, goals_of(machine, record.model), {}).new
    return stops_serving(machine, record.model, replicas)


def stops_serving(machine: MachineState, model: str, replicas: Sequence[Replica]) -> bool:
    """Whether these replicas have displaced the last ready one of the serving version."""
    if (serving := machine.registry.find(model)) is None:
        return False
    is_stopped = any(one.version == serving.version for replica in replicas for one in replica.displaced)
    return is_stopped and not any(one.version == serving.version and one.is_ready for one in replicas)


def _count_fitting(free: FreeCards, goal: Goal, beside: list[Replica]) -> int:
    for count in range(goal.wanted):
        if (spot := free.find(goal.version, goal.needs, goal.open, beside)) is None:
            return count
        beside = [*beside, Replica(0, goal.version, spot.node, spot.cards, goal.needs.gpu_memory)]
    return goal.wanted


def why_all_reserved(machine: MachineState, version: fitting.Version) -> str:
    """Why an ONNX model has no GPU, although a present node fits it; else ""."""
    if not version.needs.gpu or version.needs.gpus:
        return ""
    nodes = present_nodes_for(machine, version)
    if not nodes or has_unreserved_room(machine, version, nodes):
        return ""
    return f"containers have reserved the GPUs ({FreeCards(machine, '').who_holds(nodes)}): {HOW_TO_FREE}"


def why_short(machine: MachineState, record: ModelRecord) -> str:
    """Why a version in use has fewer replicas than it wants, until a card is free; else ""."""
    if not record.needs.gpus or record.state == "failed":
        return ""
    states = [one.state for one in replica_infos(machine, record)]
    count = len(states) - states.count("away")
    if (
        count >= replicas_of(record)
        or "failed" in states
        or is_displaced(machine, record)
        or is_rolling(machine, record)
    ):
        return ""
    goal = _goal_of(machine, record)
    if goal is None or count >= goal.wanted or has_room(machine, record, goal.open):
        return ""
    holders = FreeCards(machine, record.model).who_holds(goal.open) or "no node that fits is available"
    return f"it has {count} of {goal.wanted} replicas, and no GPU is free ({holders}): {HOW_TO_FREE}"


def _goal_of(machine: MachineState, record: ModelRecord) -> Goal | None:
    return next((one for one in goals_of(machine, record.model) if one.version == record.version), None)


def has_room(machine: MachineState, record: ModelRecord, nodes: Sequence[NodeId]) -> bool:
    """Whether one of the nodes has free GPUs for another replica of the version."""
    replicas = machine.registry.replicas(record.model)
    return FreeCards(machine, record.model).find(record.version, record.needs, nodes, replicas) is not None


def is_displaced(machine: MachineState, record: ModelRecord) -> bool:
    """Whether the next version has stopped one of its replicas."""
    replicas = machine.registry.replicas(record.model)
    return any(one.version == record.version for replica in replicas for one in replica.displaced)


def why_no_replica(machine: MachineState, record: ModelRecord) -> str:
    """Why requests for the version need not wait; "" if a container runs or starts for it."""
    if not record.needs.gpus or record.unloaded_by:
        return ""
    if live_replicas(machine.registry.replicas(record.model), record.version, machine.roster.present_nodes()):
        return ""
    if is_displaced(machine, record):
        return "it has stopped, because the next version is loading on its GPU"
    return "it has no replica until a GPU is free"


def is_rolling(machine: MachineState, record: ModelRecord) -> bool:
    """Whether the version has begun to serve, and the scheduler is still changing replicas."""
    replicas = machine.registry.replicas(record.model)
    if not replicas or record.state != "deployed" or record is not machine.registry.find(record.model):
        return False
    if any(one.state == "failed" for one in replica_infos(machine, record)):
        return False
    if any(not one.is_ready for one in live_replicas(replicas, record.version, machine.roster.present_nodes())):
        return True
    goals = goals_of(machine, record.model) if any(one.version != record.version for one in replicas) else []
    superseded = (goal for goal in goals if goal.role == "superseded")
    return any(sum(one.version == goal.version for one in replicas) > goal.wanted for goal in superseded)


def describe_replicas(machine: MachineState, record: ModelRecord) -> str:
    """What a version's replicas wait for; "" if nothing."""
    if not record.needs.gpus:
        return ""
    if is_displaced(machine, record):
        return "a replica has stopped, so that the next version can have its GPU"
    if why := why_short(machine, record):
        return why
    infos, wanted = replica_infos(machine, record), replicas_of(record)
    ready = sum(one.state == "ready" for one in infos)
    if record.state != "deployed" or ready >= wanted or record is not machine.registry.find(record.model):
        return ""
    parts = [f"{ready} of {wanted} replicas are ready"]
    parts += [f"one on {one.node} has failed, and is retried: {one.error}" for one in infos if one.error][:1]
    if old := sum(one.is_retiring for one in machine.registry.replicas(record.model)):
        parts.append(f"{old} of the previous version still serve{'s' * (old == 1)}")
    return "; ".join(parts)


def replica_infos(machine: MachineState, record: ModelRecord) -> list[ReplicaInfo]:
    present = machine.roster.present_nodes() if record.needs.gpus else ()
    failed = {worker.node: worker.error for worker in record.workers if worker.state == "failed"}
    infos = []
    for replica in machine.registry.replicas(record.model):
        if replica.version == record.version:
            error = replica.error or failed.get(replica.node, "")
            state = _state(replica, error, present)
            infos.append(ReplicaInfo(machine.roster.name(replica.node), list(replica.cards), state, error))
    return infos


def _state(replica: Replica, error: str, present: Sequence[NodeId]) -> str:
    if replica.node not in present:
        return "away"
    if replica.is_ready:
        return "ready"
    return "failed" if error else "loading"


def retiring_share(machine: MachineState, serving: ModelRecord) -> tuple[int, int] | None:
    """The previous version while its replicas are replaced, and its percentage of the requests."""
    ready = [one for one in machine.registry.replicas(serving.model) if one.is_ready]
    previous = [one.version for one in ready if one.is_retiring and one.version != serving.version]
    if not previous:
        return None
    version = max(previous)
    old = sum(one.version == version and one.is_retiring for one in ready)
    new = max(1, sum(one.version == serving.version for one in ready))
    return version, min(99, max(1, 100 * old // (old + new)))


def has_other_chance(machine: MachineState, record: ModelRecord, node: NodeId) -> bool:
    """Whether a version that has failed on this node is loading elsewhere, or could."""
    goal = _goal_of(machine, record)
    if goal is None or any(one.node != node and one.state != "failed" for one in record.workers):
        return True
    return has_room(machine, record, [one for one in goal.open if one != node])
