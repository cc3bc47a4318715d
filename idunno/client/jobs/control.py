# The ids of jobs, and following their state.
from __future__ import annotations

import asyncio
from typing import Final, Protocol

import msgspec

from idunno.base.errors import DeadlineExceeded
from idunno.client.connection.base import POLL_PAUSE_S, Base, Deadline
from idunno.scheduler.api.calls import (
    GET_JOB,
    JOB_ID_CHARS,
    GetJob,
    JobInfo,
)

FINISHED: Final = frozenset({"success", "failed", "cancelled"})
REASON_POLL_S: Final = 2.0
"""A long poll ends when the job changes, but not when the reason for its waiting changes. The user
learns of a new reason at most this much later."""


class HasId(Protocol):
    """A Job, an AsyncJob or a JobInfo."""

    @property
    def id(self) -> str: ...


def id_of(job: str | HasId) -> str:
    return job if isinstance(job, str) else job.id


def input_name(job: str) -> str:
    return f".idunno/jobs/{job}/input"


async def whole_id(client: Base, job: str | HasId) -> str:
    """The full id that begins with `job`, so that a repeated change is about the same job."""
    begun = id_of(job)
    return begun if len(begun) >= JOB_ID_CHARS else (await client._call(GET_JOB, GetJob(begun))).job


async def next_state(client: Base, info: JobInfo, deadline: Deadline) -> JobInfo:
    """Wait for the job to change. If it does not, return its current state."""
    new = await client._poll(GET_JOB, lambda wait_s: GetJob(info.job, min(wait_s, REASON_POLL_S), info), deadline)
    if new is None:
        raise DeadlineExceeded(
            f"job {info.job} is {info.state} after {deadline.total_s:g} s, {info.done} of {info.queries} rows "
            f"processed; it keeps running: see `idunno results {info.job}`"
        )
    if msgspec.structs.replace(new, seconds=info.seconds) == info:  # nothing but the time has changed
        await asyncio.sleep(POLL_PAUSE_S)
    return new
