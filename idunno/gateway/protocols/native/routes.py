# Idunno's own routes.
from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument, NotReady
from idunno.base.version import VERSION
from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import FOR_CALLERS, FOR_METRICS, FOR_PREDICT, HttpRoute, liveness
from idunno.gateway.inference.core.request import Body, Chunk, ModelRoute, Outputs
from idunno.gateway.inference.labels import labels_of
from idunno.gateway.inference.parameters import takes_none
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.protocols.common import metrics
from idunno.gateway.protocols.common.bodies import content_of, likely_mistake
from idunno.gateway.protocols.common.predictions import (
    EVENT_STREAM,
    KEY,
    PREFER,
    BodyPrediction,
    check_ready,
    wait_for_signature,
)
from idunno.gateway.protocols.common.tables import CSV, prefers_csv, respond_csv
from idunno.models.signature import call_timeout_s
from idunno.wire.calls import Role
from idunno.wire.http_keys import UNLIMITED, Rights

_refuses: Final = re.compile(rb"text/event-stream\s*;\s*q=0(\.0*)?\s*(,|$)").search
_QUORUM: Final = re.compile(rb"[?&]quorum(=1|=true)?(&|$)")
_VERSION: Final = re.compile(rb"[?&]version=")


class NativeRoutes:
    def __init__(self, service: InferenceService) -> None:
        self._service = service

    def routes(self) -> Iterator[HttpRoute]:
        yield HttpRoute("GET", "/", self.index, Role.READER)
        yield HttpRoute("GET", "/models", self.list, Role.READER, allow=FOR_CALLERS)
        yield HttpRoute("GET", "/models/{model}", self.model, Role.READER, allow=FOR_CALLERS)
        yield HttpRoute("POST", "/models/{model}", self.predict, Role.USER, allow=FOR_PREDICT)
        yield HttpRoute("GET", "/metrics", self.metrics, Role.READER, early=True, allow=FOR_METRICS)
        yield from self.health_routes()

    def health_routes(self) -> Iterator[HttpRoute]:
        """The addresses of other protocols have them too."""
        yield liveness("/healthz", self.healthz)
        yield HttpRoute("GET", "/readyz", self.readyz, Role.ANYONE)

    def index(self, request: Request) -> None:
        request.respond_json(
            {
                "name": "idunno",
                "version": VERSION,
                "node": self._service.backend.node,
                "models": sorted(self._service.backend.routes),
                "applications": sorted(self._service.applications.plans),
                "api": "/openapi.json",
                "docs": "/docs",
            }
        )

    def list(self, request: Request) -> None:
        routes = self._service.backend.routes
        request.respond_json([_summary(routes[name], request) for name in request.rights.visible(routes)])

    def model(self, request: Request, model: str) -> None:
        if (plan := self._service.applications.plans.get(model)) is not None:
            definition = {} if request.rights.is_limited else {"application": plan.application}
            return request.respond_json({"model": model, "kind": "application"} | definition)
        route = self._service.route(model)
        if route.signature_pending:
            return wait_for_signature(request, lambda request: self.model(request, model))
        signature = route.signature
        details: dict[str, Any] = {}
        if signature is not None:
            policy = signature.batching
            details = {
                "kind": signature.kind,
                "inputs": [msgspec.structs.asdict(spec) for spec in signature.inputs],
                "outputs": [msgspec.structs.asdict(spec) for spec in signature.outputs],
                "parameters": [msgspec.structs.asdict(one) for one in signature.parameters],
                "batched": policy.is_batched if policy.is_decided else None,
                "why": policy.explanation,
                "merged": policy.merged,
                "streams": signature.streams,
                "timeout_s": call_timeout_s(signature),
                "source": signature.source,
                "task": signature.task,
                "endpoints": [f"/v1/{endpoint}" for endpoint in signature.endpoints],
            }
        return request.respond_json(_summary(route, request) | details)

    def predict(self, request: Request, model: str) -> None:
        body, headers = request.body, request.headers
        endpoint = self._service.resolve(model)
        if (has_query := b"?" in request.target) and _VERSION.search(request.target):
            raise InvalidArgument(f"this route takes no version: use /v2/models/{model}/versions/N/infer")
        streams = (
            EVENT_STREAM in (accept := headers.get(b"accept", b"")) and not _refuses(accept) and endpoint.may_stream
        )
        if endpoint.route.signature_pending and (streams or b"{" in body[:100]):  # an object may have parameters
            return wait_for_signature(request, lambda request: self.predict(request, model))
        if streams:
            content, note = content_of(self._service, request, endpoint)
            events = _Events(self._service, request, endpoint, content)
            events.note = note
            return events.begin()
        may_pack = KEY not in headers and PREFER not in headers and (endpoint.codecs[takes_none] or b"{" not in body)
        packed = endpoint.pack(body) if may_pack else None
        if packed is not None and not has_query:
            content, note = packed, ""
        else:
            content, note = content_of(self._service, request, endpoint, packed)
        values = _Values(self._service, request, endpoint, content)
        values.note = note
        return values.submit()

    def metrics(self, request: Request) -> None:
        metrics.respond(request, sorted(self._service.counts(), key=lambda one: one.model))

    def healthz(self, request: Request) -> None:
        """The process is alive."""
        request.respond_json({"status": "ok"})

    def readyz(self, request: Request) -> None:
        """Raises NotReady while the node starts, stops or cannot serve."""
        check_ready(self._service, request)
        if not request.connection.site.has_quorum and _QUORUM.search(request.target):
            raise NotReady("this node does not reach a quorum: it serves only the models that it can reach")
        request.respond_json({"status": "ok"} | ({} if request.is_stranger else {"node": self._service.backend.node}))


class _Values(BodyPrediction):
    __slots__ = ()

    def write(self, outputs: Outputs) -> None:
        if CSV in (accept := self.request.headers.get(b"accept", b"")) and prefers_csv(accept):
            respond_csv(self.request, outputs, labels_of(self.service, self.model, outputs))
            return
        self.request.respond(json_response(self.endpoint, outputs, self.request.rights))

    def row_text(self) -> bytes:
        return self.request.body

    def encode_rows(self, outputs: Outputs) -> list[bytes]:
        endpoint, version, note = self.endpoint, outputs.version, self.note
        return [json_response(endpoint, Outputs(version, (value,), (), note)) for value in outputs.values]

    def failed(self, error: IdunnoError) -> None:
        content = self.content.content if isinstance(self.content, Body) else b""
        if isinstance(error, InvalidArgument) and (hint := likely_mistake(self.request, content)):
            error = InvalidArgument(f"{error}{hint}")
        super().failed(error)


class _Events(_Values):
    """Server-sent events: one for each chunk, and then `done` or `error`. An error before the first
    chunk is an ordinary response with its status."""

    __slots__ = ("_chunks",)

    def begin(self) -> None:
        """Raises InvalidArgument."""
        signature, self._chunks = self.endpoint.route.signature, 0
        is_known = signature is not None and signature.streams
        if not self.is_durable():
            self.request.on_drain = self.resume
            self.submit("required" if is_known and self.endpoint.plan is None else "preferred")
        elif is_known:
            raise InvalidArgument(
                "a durable request cannot be streamed: leave out either Accept: text/event-stream, or "
                "Idempotency-Key and Prefer"
            )
        else:
            self.submit()

    def send_chunk(self, value: bytes) -> bool:
        if not self._chunks and not self.begin_events():
            return False
        self._chunks += 1
        return self.request.stream(b"data: %b\n\n" % value)

    def write(self, outputs: Outputs) -> None:
        if not isinstance(outputs, Chunk):
            super().write(outputs)
        elif self._chunks or self.begin_events(outputs.note):
            summary = {"model": self.model, "version": outputs.version, "chunks": self._chunks}
            self._end(b"done", summary | ({"note": outputs.note} if outputs.note else {}))

    def refuse(self, error: IdunnoError) -> None:
        if self._chunks:
            self._end(b"error", {"error": str(error), "code": error.code})
        else:
            super().refuse(error)

    def _end(self, event: bytes, data: object) -> None:
        self.request.stream(b"event: %b\ndata: %b\n\n" % (event, msgspec.json.encode(data)))
        self.request.end_stream()


def _summary(route: ModelRoute, request: Request) -> dict[str, Any]:
    return {
        "model": route.model,
        "version": route.version,
        "state": route.state,
        "loading": route.loading,
        "reason": route.reason_for(request.key),
    }


def json_response(endpoint: ModelEndpoint, outputs: Outputs, rights: Rights = UNLIMITED) -> bytes:
    note = b',"note":%b' % msgspec.json.encode(outputs.note) if outputs.note else b""
    if type(outputs) is ApplicationResponse:
        note += b',"variants":%b' % msgspec.json.encode(rights.variants(outputs.variants))
        note += b',"default":true,"why":%b' % msgspec.json.encode(outputs.default) if outputs.default else b""
        note += b',"job":"%b"' % outputs.job.encode() if outputs.job else b""
    values = b",".join(outputs.values)
    return b'{"model":%b,"version":%d,"outputs":[%b]%b}' % (endpoint.name, outputs.version, values, note)
