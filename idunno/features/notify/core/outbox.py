"""What a target has been told, and what it has yet to get (decision 84)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.state.secrets import SecretRecord, SecretTable

FAILURES_LISTED: Final = 3
"""Fewer failures in a row may be a restart of the receiver."""


class Event(msgspec.Struct, frozen=True):
    """The opening or closing of a problem, with the fields of its Attention that may be sent."""

    key: str
    kind: str
    subject: str
    node: str
    level: str
    title: str
    command: str
    state: Literal["open", "closed", "test"] = "open"
    time: str = ""


QUORUM: Final = Event("no-quorum//", "no-quorum", "", "", "now", "A node cannot reach a quorum", "idunno status")
TEST: Final = Event("test//", "test", "", "", "soon", "This is a test message.", "", "test")


class Outbox(msgspec.Struct, frozen=True):
    """The replicated state of a target."""

    open: dict[str, Event] = {}  # by key
    unsent: tuple[Event, ...] = ()
    dropped: int = 0  # events for which `unsent` had no room
    delivered: str = ""  # the time of the last success
    error: str = ""
    failures: int = 0  # in a row

    def after_attempt(self, error: str, time: str) -> Outbox:
        if error:
            return replace(self, error=error, failures=self.failures + 1)
        return replace(self, delivered=time, error="", failures=0)


def outbox_of(target: SecretRecord) -> Outbox:
    return msgspec.json.decode(target.outbox or b"{}", type=Outbox)


def failing_targets(secrets: SecretTable) -> Iterator[Attention]:
    if names := [name for name, one in secrets.targets().items() if outbox_of(one).failures >= FAILURES_LISTED]:
        title = f"Notifications to {', '.join(names)} fail"
        yield Attention("soon", title, "They are retried every minute.", "idunno notify ls", kind="notification")
