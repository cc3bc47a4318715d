"""The commands for secrets, from state machine version 8 on. Each is about its actor's own."""

from __future__ import annotations

from idunno.coordinator.state_machine.schema.records import Record


class SetSecret(Record, frozen=True, tag="set-secret"):
    name: str
    sealed: bytes  # as in SecretRecord


class RemoveSecret(Record, frozen=True, tag="remove-secret"):
    name: str
