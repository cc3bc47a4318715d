# Which versions of which models each node should hold. A
# change of one model costs a pass over its workers, not over all models.
#
# Rule 1: A worker is told all its models in one response, so it never takes a part for the whole.
#         Models that do not fit are named without their files, and the worker asks for these. The
#         files of one version never change, so it does not matter when the worker asks, or which
#         node.
# Rule 2: One worker loads a new version first. The others wait for its signature, and then load the
#         version only when they need it. So a deploy costs the cluster one load, and where there is
#         no room for two versions, the old one goes on serving on the others. When the first worker
#         has failed, those with room try all together, and those without one after another.
# Rule 3: That also holds for a version that comes back, although its signature is known. Otherwise
#         all requests would wait for its load, and it would serve even if it cannot be loaded any
#         more.
from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias

import msgspec
from blake3 import blake3

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.scheduler.core.common.messages import Assignment

TOLD_BYTES_MAX: Final = 512 * 1024
"""The limit for a node's assignments: half of a response, because the leases are in it too."""


class _Row(msgspec.Struct, frozen=True):
    assignment: Assignment
    bare: Assignment  # without files
    size: int  # bytes of `assignment` in a response
    bare_size: int
    # Model, version, and since when a report of the worker is awaited; negative while others load
    # first.
    mark: tuple[str, int, int]


_Key: TypeAlias = tuple[str, int]  # model, version


class Rank(NamedTuple):
    """How well a worker can load a model now. The least comes first."""

    is_silent: bool  # it has not polled yet
    lacks_room: bool  # it would have to unload others
    tasks: int

    @property
    def has_room(self) -> bool:
        return not self.is_silent and not self.lacks_room


class Assigned:
    def __init__(self, versions: Iterable[ModelRecord], rank: Callable[[NodeId, str, int], Rank] | None = None) -> None:
        """`versions`: those of one model stand together. `rank`: returns how well a worker can load
        that version of a model now. None: all alike."""
        self._rank = rank
        self._rows: dict[NodeId, dict[_Key, _Row]] = {}
        self._workers: dict[str, list[tuple[NodeId, _Key]]] = {}  # the workers of each model
        # What `of` returns, until it changes.
        self._told: dict[NodeId, tuple[int, list[Assignment]]] = {}
        for model, records in groupby(versions, attrgetter("model")):
            self.changed(model, records)

    def changed(self, model: str, versions: Iterable[ModelRecord]) -> None:
        """Record the present versions of the model. The one that serves comes first."""
        now = {
            (node, (model, record.version)): row
            for place, record in enumerate(versions)
            for node, row in _rows(record, self._may_load(record), serves=place == 0).items()
        }
        for node, key in self._workers.pop(model, ()):
            if (node, key) not in now:
                del self._rows[node][key]
                self._told.pop(node, None)
        for (node, key), row in now.items():
            rows = self._rows.setdefault(node, {})
            was = rows.get(key)
            rows[key] = row
            if was is None or was.mark != row.mark:
                self._told.pop(node, None)
        if now:
            self._workers[model] = list(now)

    def _may_load(self, record: ModelRecord) -> set[NodeId]:
        """The workers that may load this version now."""
        able = [worker.node for worker in record.workers if worker.state != "failed"]
        if not able or any(worker.state == "ready" for worker in record.workers):
            return set(able)
        if self._rank is None:
            return {able[0]}
        ranks = {node: self._rank(node, record.model, record.version) for node in able}
        if record.failures and any(rank.has_room for rank in ranks.values()):
            return {node for node in able if ranks[node].has_room}
        key = record.model, record.version
        begun = [
            node for node in able if (row := self._rows.get(node, {}).get(key)) is not None and row.assignment.load
        ]
        return {begun[0] if begun else min(able, key=lambda node: ranks[node])}

    def of(self, node: NodeId) -> tuple[int, list[Assignment]]:
        """The models that `node` should hold, by name, after a number that stands for them. The
        number is the same under every leader."""
        told = self._told.get(node)
        if told is None:
            rows = [row for _, row in sorted(self._rows.get(node, {}).items())]
            digest = blake3(msgspec.msgpack.encode([row.mark for row in rows])).digest(length=6)
            told = self._told[node] = (int.from_bytes(digest, "big") + 1, _fitting(rows))
        return told

    def load(self) -> dict[NodeId, int]:
        """How many models each node should hold. Each version counts."""
        return {node: len(rows) for node, rows in self._rows.items()}


def _fitting(rows: list[_Row]) -> list[Assignment]:
    """All assignments. They include their files as far as TOLD_BYTES_MAX allows."""
    left_bytes = TOLD_BYTES_MAX - sum(row.bare_size for row in rows)
    told: list[Assignment] = []
    for row in rows:
        more_bytes = row.size - row.bare_size
        if more_bytes <= left_bytes:
            left_bytes -= more_bytes
            told.append(row.assignment)
        else:
            told.append(row.bare)
    return told


def _rows(record: ModelRecord, may_load: Collection[NodeId], *, serves: bool) -> dict[NodeId, _Row]:
    is_untried = not serves and all(worker.state != "ready" for worker in record.workers)
    assignment = Assignment(
        record.model, record.version, record.runtime, list(record.files), owner=record.owner, is_untried=is_untried
    )
    bare = msgspec.structs.replace(assignment, files=[])
    size, bare_size = len(msgspec.msgpack.encode(assignment)), len(msgspec.msgpack.encode(bare))
    later, later_bare = (msgspec.structs.replace(one, load=False) for one in (assignment, bare))

    def row(since_ms: int) -> _Row:
        return _Row(assignment, bare, size, bare_size, (record.model, record.version, since_ms))

    ready = row(0)
    rows: dict[NodeId, _Row] = {}
    for worker in record.workers:
        if worker.state == "assigned":
            # The worker must report, so each new assignment gets a mark of its own (`since_ms`).
            # That also holds for a worker that still has the model from before: if it was
            # unassigned and assigned again between two polls, it must report again.
            rows[worker.node] = row(worker.since_ms)
            if worker.node not in may_load:
                mark = record.model, record.version, -1 - worker.since_ms
                rows[worker.node] = _Row(later, later_bare, size, bare_size, mark)
        elif worker.state != "failed":
            rows[worker.node] = ready
    return rows
