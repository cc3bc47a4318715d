# The RPCs of `idunno trace`. They are public: fields may be added, but not removed or changed.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role


class GetTrace(msgspec.Struct, frozen=True):
    what: str  # the id of a job, of a request, or of a W3C trace


class JoinTrace(msgspec.Struct, frozen=True):
    """The job is part of the caller's trace."""

    job: str
    traceparent: str


class Span(msgspec.Struct, AsDataclass, frozen=True):
    """One timed operation. Ids are those of W3C Trace Context."""

    span: str
    parent: str  # "": it has none
    name: str
    node: str
    start: float  # seconds since 1970, by the clock of its node
    seconds: float
    error: str = ""
    method: str = ""
    path: str = ""  # of a request to a web app, or a failed one; without the query
    caller: str = ""  # of a request: its user, or else its address


class Trace(msgspec.Struct, AsDataclass, frozen=True):
    trace: str
    spans: list[Span]  # each comes after its parent
    stages: dict[str, float]  # seconds by the name of the stage, also of spans that are left out
    notes: list[str] = []  # what is missing, and why


TRACE: Final = Method("trace.get", GetTrace, Trace, Role.READER)
JOIN_TRACE: Final = Method("trace.join", JoinTrace, Empty, Role.USER, provisional=True)
