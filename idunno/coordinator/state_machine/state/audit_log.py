"""The audit log's entries, and which of them it drops when it is full (decision 63)."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Final

from idunno.coordinator.state_machine.schema.records import Record, not_after
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.schema.team_commands import RecordChange

ENTRIES_MAX: Final = 20_000
"""Of routine changes, and as many of all others."""
TEXT_MAX: Final = 300
ROUTINE: Final = ("file.", "job.", "upload.", "model.feedback", "application.feedback", "schedule.run")
"""The beginnings of actions that programs repeat all day."""
AUTOMATIC: Final = "(automatic)"
"""The actor of what the cluster decides. No user can have this name."""
EVICTED_SHARE: Final = 64
"""One in so many entries of a queue is dropped at once, so that few changes search for a queue."""


class AuditRecord(Record, frozen=True):
    number: int
    at_ms: int
    actor: str
    action: str
    name: str
    key: str = ""
    detail: str = ""
    owner: str = ""


class AuditLog:
    def __init__(self, records: Iterable[AuditRecord] = ()) -> None:
        self._records: dict[int, AuditRecord] = {}
        self._last = 0
        # Both are by whether an action is routine. A queue has the numbers of one actor's action.
        self._queues: dict[bool, dict[tuple[str, str], deque[int]]] = {True: {}, False: {}}
        self._counts: Counter[bool] = Counter()
        for record in records:
            self._add(record)

    def capture(self) -> Iterator[Row]:
        return (("audit", record, 1) for record in self.records())

    def records(self) -> list[AuditRecord]:
        """The oldest first."""
        return list(self._records.values())

    def has_actor(self, name: str) -> bool:
        return any(actor == name for queues in self._queues.values() for actor, _ in queues)

    def append(self, change: RecordChange, at_ms: int, actor: str, key: str) -> None:
        is_routine = change.action.startswith(ROUTINE)
        if self._counts[is_routine] >= ENTRIES_MAX:
            self._evict(is_routine)
        name, detail = change.name[:TEXT_MAX], change.detail[:TEXT_MAX]
        self._add(AuditRecord(self._last + 1, at_ms, actor[:TEXT_MAX], change.action, name, key, detail, change.owner))

    def set_time_back(self, to_ms: int) -> None:
        self._records |= {number: not_after(old, to_ms) for number, old in self._records.items() if old.at_ms > to_ms}

    def _add(self, record: AuditRecord) -> None:
        is_routine = record.action.startswith(ROUTINE)
        self._last = record.number
        self._records[record.number] = record
        self._queues[is_routine].setdefault((record.actor, record.action), deque()).append(record.number)
        self._counts[is_routine] += 1

    def _evict(self, is_routine: bool) -> None:
        queues = self._queues[is_routine]
        totals: Counter[str] = Counter()  # a flood may be spread over many actions
        for (actor, _), queue in queues.items():
            totals[actor] += len(queue)
        # A tie must not depend on the order of the queues, which a snapshot does not keep.
        source, queue = max(queues.items(), key=lambda item: (totals[item[0][0]], len(item[1]), -item[1][0]))
        for _ in range(1 + len(queue) // EVICTED_SHARE):
            del self._records[queue.popleft()]
            self._counts[is_routine] -= 1
        if not queue:
            del queues[source]
