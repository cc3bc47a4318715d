# Stores a durable request, and reads its response. The gateway does this for HTTP clients
# (docs/reference/request-options.md).
#
# Rule 1: each step may be repeated with the same id, also at the same time.
from __future__ import annotations

import asyncio
from contextlib import aclosing

import msgspec
from blake3 import blake3

from idunno.base.errors import Cancelled, Conflict, IdunnoError, InvalidArgument
from idunno.base.times import slow_link_s
from idunno.client.connection.base import REQUEST_S
from idunno.client.files.files import discard
from idunno.client.jobs.jobs import Jobs
from idunno.coordinator.state_machine.schema.names import input_name
from idunno.scheduler.api.calls import JobInfo
from idunno.scheduler.api.durable import SUBMIT_REQUEST, DurableRequest, StoredResponse
from idunno.sdfs.client.file_client import source_of


async def submit_request(
    cluster: Jobs, job: str, name: str, content: bytes, kind: str, options: bytes = b"", *, is_awaited: bool = False
) -> JobInfo:
    """Create the job, or find the existing one. Raises Conflict if it has another input or
    other options, and NotReady if it `is_awaited` and its model is stopped."""
    digest = await asyncio.to_thread(lambda: blake3(content).hexdigest(16))
    files, version = cluster.file_client, 0
    timeout_s = REQUEST_S + slow_link_s(len(content))
    try:
        put = await files.put(source_of(content), input_name(job), size=len(content), system=True, timeout_s=timeout_s)
        version = put.version
    except Conflict:
        await cluster.job(job)  # it is submitted already, so its input is closed
    try:
        request = DurableRequest(job, name, version, kind, digest, options, is_awaited)
        return await cluster.session.call(SUBMIT_REQUEST, request, timeout_s=REQUEST_S)
    except IdunnoError as error:
        if version:
            await discard(cluster, input_name(job), error)
        raise


async def stored_response(cluster: Jobs, job: JobInfo) -> StoredResponse:
    """Wait for the response. Raises InvalidArgument if the job is not a durable request."""
    if not job.is_request:
        raise InvalidArgument(f"job {job.job} is not a durable request: see `idunno results {job.job}`")
    async with aclosing(cluster.result_lines(job.job)) as lines:
        response = msgspec.json.decode(await anext(lines), type=StoredResponse)
    # Only the line that stands for a cancelled job has neither.
    return (
        response
        if response.code or response.output is not None
        else msgspec.structs.replace(response, code=Cancelled.code)
    )
