"""The commands for owners and the audit log, from state machine version 7 on."""

from __future__ import annotations

from typing import Final

from idunno.coordinator.state_machine.schema.records import Record

MODEL: Final = "model"
APPLICATION: Final = "application"
SCHEDULE: Final = "schedule"
USER: Final = "user"
"""As the object of a share: all that this user owns."""
FILE: Final = "file"
JOB: Final = "job"
ACCESS: Final = "access"
"""As the object of an admin's transfer: the secrets and ports with which the user has deployed
versions of this model, which the recipient owns. From state machine version 9 on."""

OBJECTS_MAX: Final = 200
"""In one command."""


class Transfer(Record, frozen=True, tag="transfer"):
    """Give `to` those of the objects that `owner` has. The proposing node vouches for the owner of
    a schedule."""

    objects: tuple[tuple[str, str], ...]  # the kind and the name of each
    owner: str
    to: str


class Share(Record, frozen=True, tag="share"):
    """Add or remove a co-owner. `objects` and `owner` are as in Transfer."""

    objects: tuple[tuple[str, str], ...]
    owner: str
    user: str
    remove: bool = False


class RecordChange(Record, frozen=True, tag="record-change"):
    """What an audit entry says. As a command: a node is about to make this change for the actor."""

    action: str  # the object's kind, a dot and a verb
    name: str
    detail: str = ""
    owner: str = ""  # of the object before the change
