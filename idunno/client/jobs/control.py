# The state of jobs: listing, following, cancelling and forgetting them.
from __future__ import annotations

import asyncio
from typing import Final, Protocol

import msgspec

from idunno.base.errors import DeadlineExceeded
from idunno.client.connection.base import POLL_PAUSE_S, Deadline, new_request
from idunno.client.serving.models import Models
from idunno.scheduler.api.calls import (
    CANCEL,
    FORGET,
    GET_JOB,
    JOB_ID_CHARS,
    JOBS,
    GetJob,
    JobInfo,
    JobRequest,
    ListJobs,
)

FINISHED: Final = frozenset({"success", "failed", "cancelled"})
REASON_POLL_S: Final = 2.0
"""A long poll ends when the job changes, but not when the reason for its waiting changes. The user
learns of a new reason at most this much later."""


class HasId(Protocol):
    """A Job, of this file or of sync.py."""

    @property
    def id(self) -> str: ...


def id_of(job: str | HasId) -> str:
    return job if isinstance(job, str) else job.id


def input_name(job: str) -> str:
    return f".idunno/jobs/{job}/input"


class JobControl(Models):
    async def jobs(self, *, all: bool = False) -> list[JobInfo]:
        """List your jobs, or with `all` those of all users, in order of submission.

        >>> [row.job for row in await cluster.jobs() if row.state == "running"]
        """
        return (await self._call(JOBS, ListJobs(all))).jobs

    async def job(self, job: str | HasId) -> JobInfo:
        """Return a job's state and progress.

        `job` is a Job, its id or a prefix of the id, as in all methods that take a job. Raises
        NotFound, InvalidArgument.

        >>> (await cluster.job(job.id)).state
        """
        return await self._call(GET_JOB, GetJob(id_of(job)))

    async def cancel(self, job: str | HasId) -> JobInfo:
        """Cancel a job. Existing results are kept. Raises NotFound.

        >>> await cluster.cancel(job.id)
        """
        return await self._call(CANCEL, JobRequest(await self._whole(job), new_request()))

    async def forget(self, job: str | HasId) -> str:
        """Delete a finished job with its input and results. Returns its full id.

        Raises NotFound, Conflict.

        >>> await cluster.forget(job.id)
        """
        whole = await self._whole(job)
        await self._call(FORGET, JobRequest(whole, new_request()))
        return whole

    async def _whole(self, job: str | HasId) -> str:
        """The full id that begins with `job`, so that a repeated change is about the same job."""
        begun = id_of(job)
        return begun if len(begun) >= JOB_ID_CHARS else (await self.job(begun)).job

    async def _changed(self, info: JobInfo, deadline: Deadline) -> JobInfo:
        """Wait for the job to change. If it does not, return its current state."""
        new = await self._poll(GET_JOB, lambda wait_s: GetJob(info.job, min(wait_s, REASON_POLL_S), info), deadline)
        if new is None:
            raise DeadlineExceeded(
                f"job {info.job} is {info.state} after {deadline.total_s:g} s, {info.done} of {info.queries} rows "
                f"processed; it keeps running: see `idunno results {info.job}`"
            )
        if msgspec.structs.replace(new, seconds=info.seconds) == info:  # nothing but the time has changed
            await asyncio.sleep(POLL_PAUSE_S)
        return new
