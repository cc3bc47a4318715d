"""The client RPCs for the retention of jobs. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Method, Role


class GetRetention(msgspec.Struct, frozen=True):
    job: str = ""  # "": the cluster's, which new jobs get


class PutRetention(msgspec.Struct, frozen=True):
    job: str  # as in GetRetention
    kept_ms: int
    request: str


class JobRetention(msgspec.Struct, frozen=True):
    kept_ms: int  # 0: until a user forgets it


class ListOldJobs(msgspec.Struct, frozen=True):
    age_ms: int  # since their end
    all: bool = False  # of all users; only for admins


class OldJobs(msgspec.Struct, frozen=True):
    first: dict[str, int]  # the stored bytes of those that were submitted first
    jobs: int
    stored_bytes: int


GET_RETENTION: Final = Method("job.retention", GetRetention, JobRetention, Role.READER)
SET_RETENTION: Final = Method("job.retain", PutRetention, JobRetention, Role.USER, known_by="request")
OLD_JOBS: Final = Method("job.ls-old", ListOldJobs, OldJobs, Role.USER)
