"""Which entries of the audit log a query finds, and who may read them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Final

from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.schema.team_commands import JOB, SCHEDULE
from idunno.coordinator.state_machine.state.audit_log import TEXT_MAX, AuditRecord
from idunno.features.audit.api import AuditQuery
from idunno.wire.calls import Actor, Role

SHORT_ID: Final = 8
"""Terminals show this much of a job's id."""


def search(
    machine: MachineState, query: AuditQuery, reader: Actor, schedule_owners: Mapping[str, str]
) -> Iterator[AuditRecord | None]:
    """The newest first. Yields None for each skipped entry, so that the caller can pause."""
    is_admin = reader.may(Role.ADMIN)
    for record in reversed(machine.audit.records()):
        if not is_admin and (record.action, record.name) == ("user.release", reader.name):
            return  # the name was somebody else's until then
        is_found = _matches(record, query) and (is_admin or _concerns(machine, record, reader, schedule_owners))
        yield record if is_found else None


def _matches(record: AuditRecord, query: AuditQuery) -> bool:
    return (
        not 0 < query.before <= record.number
        and query.user in ("", record.actor, record.actor.strip("()"))
        and (not query.action or query.action in (record.action, *record.action.split(".")))
        and (not query.object or _is_about(record, query.object[:TEXT_MAX]))
        and (query.since_ms is None or record.at_ms >= query.since_ms)
        and (query.until_ms is None or record.at_ms <= query.until_ms)
    )


def _is_about(record: AuditRecord, name: str) -> bool:
    """A key is found by its user's name too, and a job by its short id."""
    if record.action.startswith("key.") and record.owner == name:
        return True
    if record.action.startswith(JOB) and len(name) >= SHORT_ID and record.name.startswith(name):
        return True
    return record.name == name or ("*" in name and fnmatchcase(record.name, name))


def _concerns(machine: MachineState, record: AuditRecord, user: Actor, schedule_owners: Mapping[str, str]) -> bool:
    """The history of an object comes with a transfer or a share, but not by taking its name."""
    if user.name in (record.actor, record.owner):
        return True
    kind, name = record.action.partition(".")[0], record.name
    owner = schedule_owners.get(name, "") if kind == SCHEDULE else owner_of(machine, kind, name)
    if not owner or kind == JOB or not machine.shares.allows(user, kind, name, owner):
        return False
    return record.owner in machine.shares.lineage(kind, name, owner)
