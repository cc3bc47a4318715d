# The model versions assigned to each node. A change of one model costs a pass over its workers, not
# over all models.
#
# Rule 1: A worker gets all its assignments in one response, so it never acts on a partial list.
#         Those that do not fit are sent without their files, which the worker then requests. A
#         version's files never change, so any node can respond at any time.
# Rule 2: One worker loads a new version first. The others wait for its signature, and then load on
#         demand. So a deploy costs one load, and where two versions do not fit, the old one keeps
#         serving on the others. If the first worker fails, those with room try together, and those
#         without one after another.
# Rule 3: The same applies to a rollback, although the signature is known. Otherwise all requests
#         would wait for the load, and a version that cannot be loaded any more would serve.
from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec
from blake3 import blake3

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import (
    ModelRecord,
    Replica,
    awaits_example,
    deployer_of,
    has_one_process,
)
from idunno.models.hosted.devices import Slot
from idunno.scheduler.core.common.messages import Assignment, Key

ASSIGNMENTS_BYTES_MAX: Final = 512 * 1024
"""The limit for a node's assignments: half of a response, because the leases are in it too."""


class _Entry(msgspec.Struct, frozen=True):
    assignment: Assignment
    size: int  # bytes of `assignment` in a response
    bare_size: int  # the same without its files
    # Model, version, and since when a report of the worker is awaited; negative while others load
    # first. Then whether it has one process, and its replicas on GPUs. Then `_later_mark`.
    mark: tuple[object, ...]


class Rank(NamedTuple):
    """How well a worker can load a model now; lower is better."""

    is_silent: bool  # it has not polled yet
    lacks_room: bool  # it would have to unload others
    tasks: int

    @property
    def has_room(self) -> bool:
        return not self.is_silent and not self.lacks_room


class Assigned:
    def __init__(
        self,
        versions: Iterable[ModelRecord],
        rank: Callable[[NodeId, str, int], Rank] | None = None,
        replicas: Callable[[str], Sequence[Replica]] = lambda model: (),
        pending: Callable[[str], int] = lambda model: 0,
    ) -> None:
        """`versions`: those of one model stand together. `rank`: returns how well a worker can load
        that version of a model now. None: all alike. `pending`: returns the version that is to
        replace the serving one, or 0."""
        self._rank, self._replicas, self._pending = rank, replicas, pending
        self._entries: dict[NodeId, dict[Key, _Entry]] = {}
        self._workers: dict[str, list[tuple[NodeId, Key]]] = {}  # the workers of each model
        # What `of` returns, until it changes.
        self._cache: dict[NodeId, tuple[int, list[Assignment]]] = {}
        for model, records in groupby(versions, attrgetter("model")):
            self.changed(model, records)

    def changed(self, model: str, versions: Iterable[ModelRecord]) -> None:
        """Record the present versions of the model. The one that serves comes first."""
        records, pending = list(versions), self._pending(model)
        now: dict[tuple[NodeId, Key], _Entry] = {}
        for record in records:
            serving = records[0]
            is_untried = record is not serving and all(worker.state != "ready" for worker in record.workers)
            replaces = serving.version if record.version == pending else 0
            assignment = assignment_of(record, is_untried=is_untried, replaces=replaces)
            for node, entry in _entries(record, assignment, self._may_load(record), self._replicas(model)).items():
                now[node, (model, record.version)] = entry
        for node, key in self._workers.pop(model, ()):
            if (node, key) not in now:
                del self._entries[node][key]
                self._cache.pop(node, None)
        for (node, key), entry in now.items():
            entries = self._entries.setdefault(node, {})
            was = entries.get(key)
            entries[key] = entry
            if was is None or was.mark != entry.mark:
                self._cache.pop(node, None)
        if now:
            self._workers[model] = list(now)

    def _may_load(self, record: ModelRecord) -> set[NodeId]:
        """The workers that may load this version now."""
        nodes = [worker.node for worker in record.workers if worker.state != "failed"]
        if not nodes or any(worker.state == "ready" for worker in record.workers):
            return set(nodes)
        if self._rank is None:
            return {nodes[0]}
        ranks = {node: self._rank(node, record.model, record.version) for node in nodes}
        if record.failures and any(rank.has_room for rank in ranks.values()):
            return {node for node in nodes if ranks[node].has_room}
        key = record.model, record.version
        begun = [
            node
            for node in nodes
            if (entry := self._entries.get(node, {}).get(key)) is not None and entry.assignment.load
        ]
        return {begun[0] if begun else min(nodes, key=lambda node: ranks[node])}

    def of(self, node: NodeId) -> tuple[int, list[Assignment]]:
        """A hash of the node's assignments, the same under every leader, and those assignments."""
        result = self._cache.get(node)
        if result is None:
            entries = [entry for _, entry in sorted(self._entries.get(node, {}).items())]
            digest = blake3(msgspec.msgpack.encode([entry.mark for entry in entries])).digest(length=6)
            result = self._cache[node] = (int.from_bytes(digest, "big") + 1, _within_limit(entries))
        return result

    def load(self) -> dict[NodeId, int]:
        """How many models each node should hold. Each version counts."""
        return {node: len(entries) for node, entries in self._entries.items()}


def _within_limit(entries: list[_Entry]) -> list[Assignment]:
    """All assignments, with their files as far as ASSIGNMENTS_BYTES_MAX allows."""
    left_bytes = ASSIGNMENTS_BYTES_MAX - sum(entry.bare_size for entry in entries)
    result: list[Assignment] = []
    for entry in entries:
        more_bytes = entry.size - entry.bare_size
        if more_bytes <= left_bytes:
            left_bytes -= more_bytes
            result.append(entry.assignment)
        else:
            result.append(msgspec.structs.replace(entry.assignment, files=[]))
    return result


def assignment_of(record: ModelRecord, *, is_untried: bool = False, replaces: int = 0) -> Assignment:
    return Assignment(
        record.model,
        record.version,
        record.runtime,
        list(record.files),
        owner=deployer_of(record),
        is_untried=is_untried,
        is_upstream=record.is_upstream,
        access=record.access,
        awaits_example=awaits_example(record),
        needs=record.needs,
        is_writable=record.is_writable,
        has_one_process=has_one_process(record),
        has_settings=record.configured.has_settings or bool(record.settings or record.ceded),
        has_volume=record.configured.has_volume,
        sleep_after_s=record.configured.sleep_after,
        replaces=replaces,
        migrates=record.migrates,
    )


def _later_mark(assignment: Assignment) -> tuple[int, ...]:
    """The end of what the hash covers. Without sleep or a deploy it is empty, as in 0.8.0, so that
    such a leader computes the same hash. Otherwise the assignments are only sent again."""
    mark = assignment.sleep_after_s, assignment.replaces
    return mark if any(mark) else ()


def _entries(
    record: ModelRecord, assignment: Assignment, may_load: Collection[NodeId], replicas: Sequence[Replica]
) -> dict[NodeId, _Entry]:
    bare = msgspec.structs.replace(assignment, files=[])
    size, bare_size = len(msgspec.msgpack.encode(assignment)), len(msgspec.msgpack.encode(bare))
    later = msgspec.structs.replace(assignment, load=False)

    def entry(sent: Assignment, since_ms: int) -> _Entry:
        mark = record.model, record.version, since_ms, sent.has_one_process, (), *_later_mark(sent)
        return _Entry(sent, size, bare_size, mark)

    ready = entry(msgspec.structs.replace(assignment, is_reported=True), 0)
    entries: dict[NodeId, _Entry] = {}
    for worker in record.workers:
        if worker.state == "assigned":
            # The worker must report, so each new assignment gets a mark of its own (`since_ms`).
            # That also holds for a worker that still has the model from before: if it was
            # unassigned and assigned again between two polls, it must report again.
            entries[worker.node] = entry(assignment, worker.since_ms or 1)
            if worker.node not in may_load:
                entries[worker.node] = entry(later, -1 - worker.since_ms)
        elif worker.state != "failed":
            entries[worker.node] = ready
    if record.needs.gpus:
        own = [one for one in replicas if one.version == record.version]
        return {
            node: _with_slots(entry, own, node)
            for node, entry in entries.items()
            if any(one.node == node for one in own)
        }
    return entries


def _with_slots(entry: _Entry, replicas: Sequence[Replica], node: NodeId) -> _Entry:
    slots = tuple(Slot(one.number, one.cards, one.may_restart) for one in replicas if one.node == node)
    assignment, more = msgspec.structs.replace(entry.assignment, slots=slots), len(msgspec.msgpack.encode(slots))
    return _Entry(assignment, entry.size + more, entry.bare_size + more, (*entry.mark[:4], slots, *entry.mark[5:]))
