"""The commands for secrets, from state machine version 8 on. Users change only their own."""

from __future__ import annotations

from idunno.coordinator.state_machine.schema.records import Record


class SetSecret(Record, frozen=True, tag="set-secret"):
    name: str
    sealed: bytes  # as in SecretRecord


class RemoveSecret(Record, frozen=True, tag="remove-secret"):
    name: str


class SetTarget(Record, frozen=True, tag="set-target"):
    """Adds or removes a notification target."""

    name: str
    sealed: bytes  # the URL for notifications; b"" removes the target


class SetOutbox(Record, frozen=True, tag="set-outbox"):
    """Replaces a target's outbox by compare-and-swap."""

    name: str
    serial: int  # nothing changes unless the target still has it
    outbox: bytes
