# Idunno's own routes.
from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.version import VERSION
from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import HttpRoute, liveness
from idunno.gateway.inference.core import request as prediction
from idunno.gateway.inference.core.request import Body, Outputs, PackedRows
from idunno.gateway.protocols.common import metrics
from idunno.gateway.protocols.common.bodies import body_of, likely_mistake
from idunno.gateway.protocols.common.models import (
    KEY,
    PREFER,
    HttpPrediction,
    ModelEndpoint,
    Models,
    when_signature_is_here,
)
from idunno.models.signature import batching_reason, call_timeout_s
from idunno.wire.calls import Role

PACKED_BYTES_MAX: Final = 100 * 1024
"""Larger bodies are read in the model's process. A megabyte of JSON would hold up all requests here
for 5 ms."""
_VERSION: Final = re.compile(rb"[?&]version=")


class NativeRoutes:
    def __init__(self, models: Models) -> None:
        self._models = models

    def routes(self) -> Iterator[HttpRoute]:
        yield HttpRoute("GET", "/", self.index)
        yield HttpRoute("GET", "/models", self.list)
        yield HttpRoute("GET", "/models/{model}", self.model)
        yield HttpRoute("POST", "/models/{model}", self.predict, Role.USER)
        yield HttpRoute("GET", "/metrics", self.metrics, early=True)
        yield liveness("/healthz", self.healthz)
        yield HttpRoute("GET", "/readyz", self.readyz)

    def index(self, request: Request) -> None:
        _answer(
            request,
            {
                "name": "idunno",
                "version": VERSION,
                "node": self._models.predictions.node,
                "models": sorted(self._models.predictions.routes),
                "applications": sorted(self._models.applications.plans),
                "api": "/openapi.json",
            },
        )

    def list(self, request: Request) -> None:
        _answer(request, [_summary(route) for _, route in sorted(self._models.predictions.routes.items())])

    def model(self, request: Request, model: str) -> None:
        if (plan := self._models.applications.plans.get(model)) is not None:
            return _answer(request, {"model": model, "kind": "application", "application": plan.application})
        route = self._models.route(model)
        if route.signature_comes:
            return when_signature_is_here(request, lambda request: self.model(request, model))
        signature = route.signature
        said: dict[str, Any] = {}
        if signature is not None:
            said = {
                "kind": signature.kind,
                "inputs": [msgspec.structs.asdict(spec) for spec in signature.inputs],
                "outputs": [msgspec.structs.asdict(spec) for spec in signature.outputs],
                "batched": signature.batched,
                "why": batching_reason(signature),
                "merged": signature.merged,
                "timeout_s": call_timeout_s(signature),
            }
        return _answer(request, _summary(route) | said)

    def predict(self, request: Request, model: str) -> None:
        body, headers = request.body, request.headers
        known = self._models.asked(model)
        if _VERSION.search(request.target):
            raise InvalidArgument(f"this route takes no version: ask /v2/models/{model}/versions/N/infer for one")
        packed = None
        if known.packer is not None and len(body) <= PACKED_BYTES_MAX and KEY not in headers and PREFER not in headers:
            packed = known.packer.pack(body)
        _Values(self._models, request, known, packed or body_of(request, known.route.signature)).submit()

    def metrics(self, request: Request) -> None:
        predictions = self._models.predictions
        found = [
            metrics.Served(model, route.version, self._models.known(model).figures, predictions.load(model))
            for model, route in sorted(predictions.routes.items())
        ]
        request.answer(metrics.written(found), kind=metrics.KIND)

    def healthz(self, request: Request) -> None:
        """The process answers."""
        _answer(request, {"status": "ok"})

    def readyz(self, request: Request) -> None:
        """Raises NotReady while the node stops, and until it knows all models."""
        self._models.check_ready(request)
        _answer(request, {"status": "ok", "node": self._models.predictions.node})


class _Values(HttpPrediction):
    __slots__ = ()

    def answer(self, answer: Outputs) -> None:
        note = b',"note":%b' % msgspec.json.encode(answer.note) if answer.note else b""
        if type(answer) is ApplicationResponse:
            note += b',"variants":%b' % msgspec.json.encode(answer.variants)
            note += b',"default":true,"why":%b' % msgspec.json.encode(answer.default) if answer.default else b""
            note += b',"job":"%b"' % answer.job.encode() if answer.job else b""
        self.request.answer(
            b'{"model":%b,"version":%d,"outputs":[%b]%b}'
            % (self.known.name, answer.version, b",".join(answer.values), note)
        )

    def packed_anew(self, known: ModelEndpoint) -> PackedRows | Body:
        return body_of(self.request, known.route.signature)

    def failed(self, error: IdunnoError) -> None:
        content = self.content.content if isinstance(self.content, Body) else b""
        if isinstance(error, InvalidArgument) and (hint := likely_mistake(self.request, content)):
            error = InvalidArgument(f"{error}{hint}")
        super().failed(error)


def _summary(route: prediction.ModelRoute) -> dict[str, Any]:
    return {
        "model": route.model,
        "version": route.version,
        "state": route.state,
        "loading": route.loading,
        "reason": route.reason,
    }


def _answer(request: Request, value: object) -> None:
    request.answer(msgspec.json.encode(value))
