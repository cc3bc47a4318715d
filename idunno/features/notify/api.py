"""The client RPCs for notifications, and their types. They are stable: fields may only be added."""

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role


class NotificationTarget(msgspec.Struct, AsDataclass, frozen=True):
    """Where notifications go, without the secret parts of the URL."""

    name: str
    delivered: str  # the last success: ISO 8601, in UTC; "": never
    error: str  # of the last attempt; "": it succeeded


class Targets(msgspec.Struct, frozen=True):
    """All targets, the oldest first."""

    targets: list[NotificationTarget]


class NewTarget(msgspec.Struct, frozen=True):
    """A URL to add. Adding it again changes nothing."""

    url: str
    heartbeat: bool = False


class TargetName(msgspec.Struct, frozen=True):
    """The name of a target, which the cluster derives from its URL."""

    name: str


ADD: Final = Method("notify.add", NewTarget, TargetName, Role.ADMIN, known_by="url")
LIST: Final = Method("notify.ls", Empty, Targets, Role.ADMIN, provisional=True)
REMOVE: Final = Method("notify.rm", TargetName, Empty, Role.ADMIN)
TEST: Final = Method("notify.test", Empty, Targets, Role.ADMIN, provisional=True)
