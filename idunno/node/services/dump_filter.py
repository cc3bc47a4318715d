"""Takes out of a dump the values of variables, and all that users' code and rows have written.

An error may quote a value in any encoding, and only a version's files have some of the values. So
nothing is searched for: errors are left out whole.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from idunno.coordinator.api import StatusResponse
from idunno.coordinator.backup_file import for_a_report
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.snapshot_rows import Row

LEFT_OUT: Final = "(left out)"
_ERRORS: Final = frozenset({"error", "move_error", "failures", "reason", "why", "problem", "cause"})
_PRIVATE_FIELDS: Final = _ERRORS | {"env", "note", "notes", "replay", "reference", "report"}
_PARTS_OF_USERS: Final = ("registry", "ledger", "configs", "volumes")
_ABOUT_USERS: Final = frozenset({"model", "job", "stream", "schedule"})
_RUNS_USERS_CODE: Final = ("worker", "scheduler", "gateway", "sandbox")
"""The parts of a node's log whose errors may come from a model without naming it."""


def filtered_machine(machine: ClusterStateMachine) -> ClusterStateMachine:
    """Use it only for a capture."""
    other = for_a_report(machine)
    for name in _PARTS_OF_USERS:
        setattr(other, name, SimpleNamespace(capture=partial(_rows, getattr(machine, name))))
    return other


def filtered_status(status: StatusResponse) -> StatusResponse:
    """It must have each problem by itself, because an entry for many quotes the first."""
    quoting = {f"{node} {reason}" for node, reason in status.set_aside.items()}
    return replace(
        status,
        attention=[
            replace(one, why=LEFT_OUT) if one.subject != one.node or one.kind == "tasks-fail" else one
            for one in status.attention
        ],
        warnings=[text for text in status.warnings if text not in quoting],
        set_aside=dict.fromkeys(status.set_aside, LEFT_OUT),
        jobs_wait=dict.fromkeys(status.jobs_wait, LEFT_OUT),
        streams=_filtered(status.streams),
    )


def filtered_log(content: bytes) -> bytes:
    return b"".join(map(_log_line, content.splitlines()))


def _log_line(line: bytes) -> bytes:
    try:
        fields = msgspec.json.decode(line, type=dict[str, Any])
    except msgspec.MsgspecError, UnicodeDecodeError:  # it was cut, so its fields cannot be told apart
        return b""
    if _ABOUT_USERS.isdisjoint(fields) and not str(fields.get("part")).startswith(_RUNS_USERS_CODE):
        return line + b"\n"
    return msgspec.json.encode(fields | dict.fromkeys(_ERRORS.intersection(fields), LEFT_OUT)) + b"\n"


def _rows(part: Any) -> Iterator[Row]:
    return ((kind, _filtered(record), weight) for kind, record, weight in part.capture())


def _filtered(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return type(value)(**_filtered(asdict(value)))
    if isinstance(value, dict):
        return {key: _emptied(key, one) if key in _PRIVATE_FIELDS else _filtered(one) for key, one in value.items()}
    return type(value)(map(_filtered, value)) if type(value) in (tuple, list) else value


def _emptied(field: str, value: Any) -> Any:
    """A value of the same type, so that the dump can be loaded."""
    if not value:
        return value
    if field == "env":
        return dict.fromkeys(value, "")
    if isinstance(value, tuple):
        return (LEFT_OUT,) * len(value)
    return LEFT_OUT if isinstance(value, str) else type(value)()
