# Decides which workers may load which model. placement.py decides what they keep loaded.
#
# Rule 1: All present nodes except the scheduler are eligible. With fewer than FEW_NODES present,
#         the scheduler is too. For a version with needs, only the nodes that meet them count.
# Rule 2: Make before break: a worker that is not eligible any more keeps the model until enough
#         eligible workers are ready. One that no longer meets its needs loses it at once.
# Rule 3: An absent worker is replaced by another eligible one. If there is none, it keeps its place
#         while the model is deployed, because it may come back. It loses the place if the other
#         workers could then make the model deployed.
# Rule 4: A worker that failed to set a version up is not chosen for it again. There are two
#         exceptions: no other worker is left, or the version has fewer workers than wanted and a
#         pause has passed (failed_setups.py). A failed version always waits for that pause.
# Rule 5: A paused worker keeps the models that it has, so that it serves at once when it is
#         resumed. It gets no others, and nobody takes its place.
# Rule 6: A model that has more workers than it is to have loses some when the others are ready.
# Rule 7: Commands are proposed one round at a time, and decided again after each round. Every
#         command is right on its own.
# Rule 8: Zones count before load. A version that is unevenly spread gets one worker too many, and
#         rule 6 takes one from its fullest zone.
# Rule 9: A version with one process keeps its worker while that is present, eligible or not.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import Assign, Deploy, Unassign
from idunno.coordinator.state_machine.schema.records import (
    ModelRecord,
    NodeRecord,
    WorkerRecord,
    counts_of,
    has_one_process,
)
from idunno.models.hosted.replication import WorkerCounts, is_one_process

type ZoneOf = Callable[[NodeId], str]
FEW_NODES: Final = 5
"""With at least this many nodes the scheduler does no work for models, because four other nodes are
left for that."""


def eligible(nodes: Iterable[NodeRecord], scheduler: NodeId, setting: str) -> list[NodeId]:
    """The present nodes that may hold models, in roster order, the scheduler last. `setting`: one
    of SCHEDULER_WORKS."""
    present = [record.node for record in nodes if record.presence == "present"]
    works = setting == "always" or (setting == "auto" and len(present) < FEW_NODES)
    workers = [node for node in present if node != scheduler]
    return [*workers, scheduler] if works and scheduler in present else workers


def eligible_among(fit: list[NodeRecord], scheduler: NodeId, setting: str) -> list[NodeId]:
    """As `eligible`, of the nodes that meet a version's needs. Any node may become the scheduler,
    and the version must go on serving if that is its only one."""
    return eligible(fit, scheduler, setting) or eligible(fit, scheduler, "always")


def drop_unfit(record: ModelRecord, fit: Collection[NodeId]) -> list[Assign | Unassign]:
    why = f"it does not fit any more, since the version requires {record.needs}"
    return [
        Unassign(record.model, record.version, worker.node, why) for worker in record.workers if worker.node not in fit
    ]


def workers_wanted(wanted: int, workers_min: int, workers_max: int, nodes: int) -> int:
    """How many workers a model gets: `wanted`, or else all `nodes`, within its limits."""
    count = max(wanted or nodes, workers_min)
    return max(1, min(count, workers_max) if workers_max else count)


def workers_of(version: ModelRecord | Deploy, nodes: int) -> int:
    """How many workers the version gets, of so many eligible `nodes`."""
    if isinstance(version, Deploy):
        counts = WorkerCounts(version.workers_wanted, version.workers_min, version.workers_max)
    elif has_one_process(version):
        return 1
    else:
        counts = counts_of(version)
    return 1 if is_one_process(version.replication, counts) else workers_wanted(*counts, nodes)


def spread(nodes: Iterable[NodeId], zone: ZoneOf, beside: Iterable[NodeId] = ()) -> list[NodeId]:
    """Each next node is in the zone that has fewest so far, counting `beside`. Ties keep their
    order."""
    counts, turns = Counter(map(zone, beside)), dict[NodeId, int]()
    for node in nodes:
        turns[node] = counts[zone(node)]
        counts[zone(node)] += 1
    return sorted(turns, key=turns.__getitem__)


def first_workers(wanted: int, nodes: list[NodeId], load: Mapping[NodeId, int], zone: ZoneOf) -> tuple[NodeId, ...]:
    """The workers of a new version. Nodes that hold the fewest models come first. There may be
    fewer than `wanted`, or none."""
    return tuple(spread(sorted(nodes, key=lambda node: load.get(node, 0)), zone)[:wanted])


def model_load(models: Iterable[ModelRecord]) -> dict[NodeId, int]:
    """How many models each node is assigned."""
    return Counter(worker.node for record in models for worker in record.workers if worker.state != "failed")


def unload(record: ModelRecord, why: str) -> list[Assign | Unassign]:
    """Unassign the version from all workers."""
    return [Unassign(record.model, record.version, worker.node, why) for worker in record.workers]


class _Workers(msgspec.Struct):
    active: list[WorkerRecord]  # eligible, assigned or ready
    draining: list[WorkerRecord]  # present, but not eligible any more
    absent: list[WorkerRecord]
    failed: list[WorkerRecord]  # eligible, but could not set the model up


def changes(
    record: ModelRecord,
    nodes: list[NodeId],
    present: set[NodeId],
    load: Mapping[NodeId, int],
    name: Callable[[NodeId], str],
    zone: ZoneOf,
    retried: Collection[NodeId] = (),
    paused: Collection[NodeId] = (),
    moves_from: NodeId | None = None,
) -> list[Assign | Unassign]:
    """The changes to make now to the workers that hold the model, with reasons; [] when all is well
    or nothing can be done.

    `nodes`: the eligible nodes (`eligible`). `present`: all present nodes.
    `load`: the number of models on each node. `name`: returns a node's name, for the reasons.
    `retried`: workers that failed to set the model up and may try again.
    `paused`: nodes that get no work. `moves_from`: the first to go if there are too many.
    """
    workers = _classify(record, nodes, present, paused)
    wanted = workers_of(record, len(nodes))
    known = {worker.node for worker in record.workers if worker.node in present}
    absent = {worker.node for worker in workers.absent}
    taken = {*known, *absent, *paused}
    active = {worker.node: worker for worker in workers.active}
    unused = spread(sorted((node for node in nodes if node not in taken), key=lambda n: load.get(n, 0)), zone, active)
    commands: list[Assign | Unassign] = []

    def assign(node: NodeId, why: str) -> None:
        commands.append(Assign(record.model, record.version, node, why))

    def unassign(worker: WorkerRecord, why: str) -> None:
        commands.append(Unassign(record.model, record.version, worker.node, why))

    have = len(workers.active)
    places = workers_of(record, len(nodes) + len(absent))
    for worker in workers.absent:
        if have < wanted and unused:
            node = unused.pop(0)
            assign(node, f"{name(node)} replaces {name(worker.node)}, which is away")
            unassign(worker, f"it is away, and is replaced by {name(node)}")
            have += 1
        elif have >= places or (record.state == "undeployed" and have > 0):
            unassign(worker, f"it is away, and {have} of {places} workers are there without it")
    while have < wanted and unused:
        node = unused.pop(0)
        assign(node, f"{have} of {wanted} workers are there, and {name(node)} has {load.get(node, 0)} models")
        have += 1
    for worker in workers.failed:
        # A version that is loading would fail after three failures, while others may just be slow.
        if record.state != "undeployed" and have < wanted and worker.node in retried:
            assign(worker.node, f"it is tried again, because only {have} of {wanted} workers are there")
            have += 1
    if have == 0 and not workers.draining and workers.failed and record.state != "failed":
        again = min(workers.failed, key=lambda worker: (worker.since_ms, worker.node))
        assign(again.node, f"it is tried again, because no other worker is left; its last error: {again.error}")
    ready = sum(1 for worker in workers.active if worker.state == "ready")
    works = any(worker.state == "ready" and worker.node not in paused for worker in workers.active)
    if works and ready >= min(wanted, have):
        for worker in workers.draining:
            unassign(worker, f"{name(worker.node)} is the scheduler now, and {ready} workers are ready without it")
    if ready and has_one_process(record):
        for worker in record.workers:
            if worker.state == "failed":  # it cannot try again, so its failure would stay for ever
                unassign(worker, "another worker has the version's one process")
    if ready == have > wanted:
        by_load = sorted(active, key=lambda node: (node not in paused, node != moves_from, -load.get(node, 0)))
        best_first = sorted(spread(reversed(by_load), zone), key=lambda node: node in paused)
        for node in reversed(best_first[wanted:]):
            unassign(active[node], f"{wanted} workers are wanted, and {have - 1} are ready without {name(node)}")
    if ready == have == wanted and unused and not commands and active.keys().isdisjoint(paused):
        in_zone = Counter(map(zone, active))
        if in_zone[zone(unused[0])] + 2 <= max(in_zone.values()):
            assign(unused[0], f"the zone of {name(unused[0])} has too few of its workers")
    return commands


def also_on(
    record: ModelRecord, commands: list[Assign | Unassign], nodes: Collection[NodeId], retried: Collection[NodeId]
) -> list[Assign | Unassign]:
    """`commands`, changed so that these nodes hold the version too, beyond its limits."""
    if not nodes or record.state == "failed":
        return commands
    settled = {worker.node for worker in record.workers if worker.state != "failed" or worker.node not in retried}
    why = "a job of an application needs its models on the same worker"
    added = [Assign(record.model, record.version, node, why) for node in nodes if node not in settled]
    return [*(command for command in commands if command.node not in nodes), *added]


def _classify(record: ModelRecord, nodes: list[NodeId], present: set[NodeId], paused: Collection[NodeId]) -> _Workers:
    groups = _Workers([], [], [], [])
    for worker in record.workers:
        if worker.node not in present:
            if worker.state != "failed":
                groups.absent.append(worker)
        elif worker.state == "failed":
            if worker.node in nodes and worker.node not in paused:
                groups.failed.append(worker)
        elif worker.node in nodes or has_one_process(record):
            groups.active.append(worker)
        else:
            groups.draining.append(worker)
    return groups
