"""The commands for HTTP keys, from state machine version 7 on."""

from __future__ import annotations

from idunno.coordinator.state_machine.schema.records import Record


class NoteKeyUse(Record, frozen=True, tag="note-key-use"):
    """A node has served requests with these keys."""

    used: tuple[tuple[str, int], ...]  # the id of each, and the time in ms
