"""The client RPCs for schedules, and their types. They are stable: fields may only be added.

Users see and change the schedules that they own or co-own, and admins all."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.structs import AsDataclass
from idunno.jobs.datasets.spec import DatasetNote, DatasetSpec
from idunno.wire.calls import Actor, Empty, Method, Role

_ZONE: Final = re.compile(r"[A-Z][A-Za-z0-9_+/-]{0,63}")  # not "localtime", which differs between nodes


class ScheduleSpec(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    """What a user has asked for."""

    name: str
    dataset: DatasetSpec  # stored and listed with canonical URLs
    cron: str  # five fields, as in "0 2 * * *", or a name such as "@daily"
    time_zone: str = "UTC"  # as in "Europe/Berlin"


def local_time(at_s: int, zone: str) -> datetime:
    """By the machine's time zone database, or else the tzdata package. Raises InvalidArgument."""
    if zone.upper() == "UTC":
        return datetime.fromtimestamp(at_s, UTC)
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    unknown = InvalidArgument(f"the time zone {zone[:80]!r} is unknown: use an IANA name, such as Europe/Berlin")
    if not _ZONE.fullmatch(zone):
        raise unknown
    try:
        return datetime.fromtimestamp(at_s, ZoneInfo(zone))
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise unknown from error


class ScheduleInfo(ScheduleSpec, frozen=True, kw_only=True):
    """A schedule's settings and its state. Times are ISO 8601, in UTC."""

    owner: str
    co_owners: list[str] = []
    runs_as: str = ""  # the user whose rights and locations it uses
    state: str  # idle | running | paused
    reason: str = ""  # why the cluster has paused it
    next_run: str | None = None  # None: it is paused
    job: str = ""  # of the run in progress, or else of the last one; "": none, or it could not start
    last_run: str | None = None  # when the last run ended
    last_state: str = ""  # of that run: success | failed | cancelled
    last_error: str = ""
    last_success: str | None = None
    # These are from the last run's report, while its job is kept.
    last_row_errors: int | None = None
    last_notes: list[DatasetNote] = []  # the first ones; only for admins and the user whom it ran as

    def is_visible_to(self, actor: Actor) -> bool:
        return actor.may(Role.USER if actor.name in (self.owner, self.runs_as, *self.co_owners) else Role.ADMIN)

    @property
    def spec(self) -> ScheduleSpec:
        return ScheduleSpec(**{name: getattr(self, name) for name in ScheduleSpec.__struct_fields__})


class AddSchedule(msgspec.Struct, frozen=True):
    """Adds a schedule, or changes one, which then runs as the caller, but keeps its owner."""

    spec: ScheduleSpec


class ByName(msgspec.Struct, frozen=True):
    name: str


class RunSchedule(msgspec.Struct, frozen=True):
    """Starts a run now, also while a user has paused the schedule. Conflict: a run is in progress,
    or the cluster has paused the schedule."""

    name: str
    job: str  # the new job's id, which is the request id: a retry finds the job


class ScheduleList(msgspec.Struct, frozen=True):
    schedules: list[ScheduleInfo]
    own: list[str] = []  # the names of the caller's


ADD_SCHEDULE: Final = Method("schedule.add", AddSchedule, ScheduleInfo, Role.USER, known_by="spec")
SCHEDULES: Final = Method("schedule.ls", Empty, ScheduleList, Role.READER)
RUN_SCHEDULE: Final = Method("schedule.run", RunSchedule, Empty, Role.USER, known_by="job")
# A run in progress goes on when its schedule is paused or removed.
PAUSE_SCHEDULE: Final = Method("schedule.pause", ByName, ScheduleInfo, Role.USER, known_by="name")
RESUME_SCHEDULE: Final = Method("schedule.resume", ByName, ScheduleInfo, Role.USER, known_by="name")
ACCEPT_SCHEDULE: Final = Method("schedule.accept", ByName, ScheduleInfo, Role.USER, known_by="name")
REMOVE_SCHEDULE: Final = Method("schedule.remove", ByName, Empty, Role.USER)
