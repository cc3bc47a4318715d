"""Client methods that bound what finished jobs keep on the disks."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta
from functools import partial

import msgspec

from idunno.base.errors import NotFound
from idunno.base.structs import AsDataclass
from idunno.base.times import age_ms
from idunno.client.connection.base import Base, new_request
from idunno.client.files.transfer import several
from idunno.client.jobs.control import HasId, whole_id
from idunno.scheduler.api.calls import FORGET, JobRequest
from idunno.scheduler.api.retention import (
    GET_RETENTION,
    OLD_JOBS,
    SET_RETENTION,
    GetRetention,
    ListOldJobs,
    PutRetention,
)


class Forgotten(msgspec.Struct, AsDataclass, frozen=True):
    """How many jobs were deleted, and the bytes of one copy of their files."""

    jobs: int
    stored_bytes: int


class JobRetentions(Base):
    async def retention(
        self, time: str | float | timedelta | None = None, *, job: str | HasId | None = None
    ) -> float | None:
        """Return for how many seconds finished jobs are kept, after setting it to `time` if given.

        `time` is "7d" or seconds. Only admins set it for the cluster, and that applies to the jobs
        submitted from then on. With `job`, it is about that job; None: it stays until it is
        forgotten. Raises InvalidArgument, NotFound, PermissionDenied.

        >>> await cluster.retention("90d", job=job.id)
        """
        whole = "" if job is None else await whole_id(self, job)
        if time is None:
            response = await self._call(GET_RETENTION, GetRetention(whole))
        else:
            response = await self._call(SET_RETENTION, PutRetention(whole, age_ms(time), new_request()))
        return response.kept_ms / 1000 or None

    async def forget_older_than(
        self, time: str | float | timedelta, *, all: bool = False, dry_run: bool = False
    ) -> Forgotten:
        """Delete your jobs that ended more than `time` ago, with their inputs and results.

        `time` is "7d" or seconds. With `all`, an admin deletes those of all users. With `dry_run`,
        nothing changes. Raises InvalidArgument, PermissionDenied.

        >>> (await cluster.forget_older_than("7d")).stored_bytes
        """
        request = ListOldJobs(age_ms(time), all)
        old = await self._call(OLD_JOBS, request)
        if dry_run:
            return Forgotten(old.jobs, old.stored_bytes)
        freed: list[int] = []

        async def forget(job: str, size: int) -> None:
            with suppress(NotFound):  # it has expired meanwhile
                await self._call(FORGET, JobRequest(job, new_request()))
                freed.append(size)

        left = old.jobs  # more may grow old all the time
        while True:
            await several((0, partial(forget, job, size)) for job, size in old.first.items())
            left -= len(old.first)
            if left <= 0 or not old.first:
                return Forgotten(len(freed), sum(freed))
            old = await self._call(OLD_JOBS, request)
