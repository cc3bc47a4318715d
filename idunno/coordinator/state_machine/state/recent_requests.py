# Remembers the requests that removed or set something.
#
# Rule 1: If a request created something, its id is stored there. If it removed or set something,
#         there is no such place, so its id is kept here. Then a retry gets its response again
#         instead of "not found", and undoes nothing that came since.
# Rule 2: The number is bounded, and the oldest id is evicted first. A retry comes within its
#         caller's deadline, not ten thousand removals later.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row

REQUESTS_KEPT: Final = 10_000


class RecentState(Record, frozen=True):
    answered: tuple[str, ...] = ()  # oldest first


class RecentRequests:
    def __init__(self, state: RecentState | None = None) -> None:
        self._keys: dict[str, None] = dict.fromkeys(state.answered if state is not None else ())

    def has(self, kind: str, what: str, actor: str, request: str) -> bool:
        """Whether this request has already removed or set `what`. False if it has no id."""
        return request != "" and _key(kind, what, actor, request) in self._keys

    def add(self, kind: str, what: str, actor: str, request: str) -> None:
        if request == "":
            return
        self._keys[_key(kind, what, actor, request)] = None
        if len(self._keys) > REQUESTS_KEPT:
            del self._keys[next(iter(self._keys))]

    def capture(self) -> Iterator[Row]:
        """The current state as rows for a snapshot."""
        return _rows(tuple(self._keys))


def _rows(answered: tuple[str, ...]) -> Iterator[Row]:
    yield "recent", RecentState(), 1
    for key in answered:
        yield "answered", key, 1


def _key(kind: str, what: str, actor: str, request: str) -> str:
    return "\n".join((kind, what, actor, request))
