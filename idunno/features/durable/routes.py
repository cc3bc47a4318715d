# Requests that are stored before they are served, and GET /jobs/ID
# (docs/reference/request-options.md).
#
# Rule 1: the gateway only stores and waits. If it dies, or the client leaves, the job continues.
from __future__ import annotations

import asyncio
import hashlib
import uuid
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument
from idunno.gateway.access.access import Access
from idunno.gateway.access.clients import Connect, UserClients
from idunno.gateway.applications.core.runs import SLO_MISSED, ApplicationResponse
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import FOR_CALLERS, HttpRoute
from idunno.gateway.inference.core.request import Body
from idunno.gateway.protocols.common.predictions import KEY, HttpPrediction, prefers_async
from idunno.gateway.protocols.common.stage_names import hide_models
from idunno.scheduler.api.calls import JOB_ID_CHARS, OUTPUTS, JobInfo, JobRequest
from idunno.scheduler.api.durable import StoredResponse
from idunno.wire.calls import Role

if TYPE_CHECKING:
    from idunno.client.api import Cluster

WAITING_MAX: Final = 256
"""The limit on clients that wait for a response. Each needs a connection to the node."""


def job_id(user: str, request: Request) -> str:
    """Raises InvalidArgument."""
    key = request.headers.get(KEY)
    if key is None:
        return uuid.uuid4().hex
    if not key.strip():  # as from a variable that is not set: all requests would be one
        raise InvalidArgument("the Idempotency-Key is empty: give each request a unique key")
    path = request.target.partition(b"?")[0].rstrip(b"/")
    return hashlib.blake2b(b"\0".join((user.encode(), path, key.strip())), digest_size=JOB_ID_CHARS // 2).hexdigest()


async def stage_hider(request: Request, cluster: Cluster, info: JobInfo) -> Callable[[str], str]:
    """What takes the models that the key does not cover out of the job's texts."""
    if request.rights.covers_all or info.is_request:
        return str
    pipeline = (await cluster._call(OUTPUTS, JobRequest(info.job, first=info.queries, columnar=True))).application
    return partial(hide_models, request.rights, [step.model for step in pipeline.steps]) if pipeline else str


async def _response_for(request: Request, cluster: Cluster, info: JobInfo) -> StoredResponse:
    from idunno.features.durable.client import stored_response

    found = await stored_response(cluster, info)
    hide = partial(hide_models, request.rights, found.stages)
    return msgspec.structs.replace(found, error=hide(found.error), note=hide(found.note), default=hide(found.default))


def shown_to(request: Request, hide: Callable[[str], str], info: JobInfo) -> JobInfo:
    """Without the names of other models. The reason why a job waits may name any."""
    if request.rights.covers_all:
        return info
    return msgspec.structs.replace(info, reason=hide(info.reason) if info.finished else "", note=hide(info.note))


def location(job: str) -> bytes:
    return b"location: /jobs/%b\r\n" % job.encode()


class DurableRoutes:
    def __init__(self, access: Access, connect: Connect) -> None:
        self._clients = UserClients(access, connect, WAITING_MAX)
        self._begin = self._clients.action(self._predict)

    def route(self) -> HttpRoute:
        return HttpRoute("GET", "/jobs/{job}", self._clients.action(self._show), Role.READER, allow=FOR_CALLERS)

    def submit(self, inference: HttpPrediction) -> None:
        self._begin(inference.request, inference=inference)

    async def _predict(self, request: Request, inference: HttpPrediction) -> None:
        from idunno.features.durable.client import submit_request

        body, user = inference.content, await self._clients.access.authenticate(request)
        assert isinstance(body, Body)
        async with self._clients.cluster_of(user) as cluster:
            job, is_awaited = job_id(user.name, request), not prefers_async(request)
            info = await submit_request(
                cluster, job, inference.model, body.content, body.kind, body.options, is_awaited=is_awaited
            )
            if not is_awaited:
                headers = location(info.job) + b"preference-applied: respond-async\r\n"
                return request.respond_json(_state(info), 202, headers=headers)
            try:
                async with asyncio.timeout(inference.endpoint.deadline_s + inference.endpoint.wakes_s):
                    found = await _response_for(request, cluster, info)
            except (TimeoutError, IdunnoError) as error:
                why = f" ({error})" if str(error) else ""
                raise DeadlineExceeded(
                    f"there is no result yet{why}; the request continues: see /jobs/{info.job}"
                ) from error
        if found.output is None:
            return inference.failed(found.failure())
        values, variants = tuple(map(bytes, found.output)), tuple(found.variants)
        is_late = SLO_MISSED in found.default
        response = ApplicationResponse(
            found.version,
            values,
            note=found.note,
            variants=variants,
            default=found.default,
            is_late=is_late,
            job=info.job,
            number=found.number,
        )
        return inference.done(response)

    async def _show(self, request: Request, job: str) -> None:
        async with self._clients.cluster(request) as cluster:
            info = await cluster.job(job)
            body = _state(info)
            if info.finished is None or not info.is_request:
                body["reason"] = shown_to(request, await stage_hider(request, cluster, info), info).reason
            elif (found := await _response_for(request, cluster, info)).output is None:
                body |= {"error": found.error, "code": found.code}
            else:
                body |= {
                    "version": found.version,
                    "outputs": found.output,
                    "variants": request.rights.variants(found.variants),
                }
                body |= {"note": found.note} if found.note else {}
                body |= {"default": True, "why": found.default} if found.default else {}
        request.respond_json(body)


def _state(info: JobInfo) -> dict[str, Any]:
    state = "failed" if info.is_request and info.errors else info.state
    return {"job": info.job, "model": info.model, "state": state}
