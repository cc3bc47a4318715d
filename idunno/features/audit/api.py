"""The client RPC for the audit log, and its types. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Method, Role

PAGE_ENTRIES: Final = 250
"""So that a page of the longest entries fits one message."""


class AuditEntry(msgspec.Struct, AsDataclass, frozen=True):
    """One change."""

    id: int  # rises with each entry
    time: str  # ISO 8601, in UTC
    actor: str  # a user, or "(automatic)"
    key: str  # the id of the HTTP key that was used; "": none
    action: str  # the object's kind and a verb, as in "model.deploy"
    object: str  # its name or id
    detail: str


class AuditQuery(msgspec.Struct, frozen=True, kw_only=True):
    user: str = ""
    object: str = ""  # a name, or a pattern with *
    action: str = ""  # a kind, a verb, or both
    since_ms: int | None = None
    until_ms: int | None = None
    before: int = 0  # only lower ids; 0: all
    limit: int = PAGE_ENTRIES


class AuditPage(msgspec.Struct, frozen=True):
    entries: list[AuditEntry]  # the newest first
    more: bool


AUDIT: Final = Method("audit.ls", AuditQuery, AuditPage, Role.USER, provisional=True)
