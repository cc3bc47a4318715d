# Answers as the inference interface of TorchServe does, and lists
# the models as its management interface does (docs/guides/migrate/other-servers.md).
#
# Rule 1: a version in a path is the one that the model's archive states, however often it was
#         deployed. Only for other models it is idunno's number.
# Rule 2: an answer is the handler's own: a text or bytes as they are, other values as JSON.
from __future__ import annotations

import base64
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, ModelFailed, NotFound
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.errors import NoRoute
from idunno.gateway.http.request import JSON, TEXT, Request
from idunno.gateway.http.router import HttpRoute
from idunno.gateway.inference.core import request as prediction
from idunno.gateway.inference.core.request import Body, Outputs
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.bodies import body_of
from idunno.gateway.protocols.common.predictions import HttpPrediction, check_ready, when_signature_is_here
from idunno.wire.calls import Role

BINARY: Final = b"application/octet-stream"
EXCEPTIONS: Final = {
    400: "BadRequestException",
    404: "ModelNotFoundException",
    405: "MethodNotAllowedException",
    503: "ServiceUnavailableException",
}
"""By status. TorchServe names the class of Java that an error has."""


class NoVersion(NotFound):
    """The model is there, but in another version."""


class _Bytes(msgspec.Struct, forbid_unknown_fields=True):
    b64: str


def routes(models: InferenceService, people: UserClients) -> Iterator[HttpRoute]:
    yield HttpRoute("GET", "/ping", partial(_ping, models=models))
    yield HttpRoute("GET", "/models", partial(_list, models=models))
    for method in ("POST", "PUT"):  # the `curl -T` of its manual is a PUT
        for path in ("/predictions/{model}", "/predictions/{model}/{version}"):
            yield HttpRoute(method, path, partial(_predict, models=models), Role.USER)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    status, name = error.http_status, EXCEPTIONS.get(error.http_status, "InternalServerException")
    if isinstance(error, ModelFailed):
        status = 503
    elif isinstance(error, NoVersion):
        name = "ModelVersionNotFoundException"
    elif isinstance(error, NoRoute):
        name = "ResourceNotFoundException"
        error = NoRoute("this address has /ping, /models and /predictions/NAME")
    return status, msgspec.json.encode({"code": status, "type": name, "message": str(error)}), JSON


def _ping(request: Request, models: InferenceService) -> None:
    check_ready(models, request)
    request.answer(b'{"status":"Healthy"}')


def _list(request: Request, models: InferenceService) -> None:
    models.check_knows()
    names = sorted(name for name, route in models.backend.routes.items() if route.state == "deployed")
    request.answer(msgspec.json.encode({"models": [{"modelName": name, "modelUrl": f"{name}.mar"} for name in names]}))


def _predict(request: Request, models: InferenceService, model: str, version: str = "") -> None:
    known, number = models.resolve(model), 0
    if version:
        answering = (known.route, *known.route.others)
        if any(route.signature_comes for route in answering):
            return when_signature_is_here(request, partial(_predict, models=models, model=model, version=version))
        number = next((route.version for route in answering if version in _names(route)), 0)
        if not number:
            raise NoVersion(f"model {model} serves version {_names(known.route)[0]}, not {version[:40]}")
        known = models.endpoint(model, number)
    return _Prediction(models, request, known, body_of(request, known.route.signature), version=number).submit()


def _names(route: prediction.ModelRoute) -> tuple[str, ...]:
    """What a path may call this version."""
    stated = "" if route.signature is None else route.signature.stated_version
    return (stated,) if stated else (f"{route.version}.0", str(route.version))


class _Prediction(HttpPrediction):
    __slots__ = ()

    def repack(self, known: ModelEndpoint) -> Body:
        return body_of(self.request, known.route.signature)

    def write(self, answer: Outputs) -> None:
        output = answer.values[0] if len(answer.values) == 1 else b"[%b]" % b",".join(answer.values)
        content, kind = _as_returned(output)
        self.request.answer(content, kind=kind)


def _as_returned(output: bytes) -> tuple[bytes, bytes]:
    """Content and type of what the handler has returned."""
    if output.startswith(b'"'):
        return msgspec.json.decode(output, type=str).encode(), TEXT
    if output.startswith(b'{"b64":'):
        try:
            return base64.b64decode(msgspec.json.decode(output, type=_Bytes).b64, validate=True), BINARY
        except (ValueError, msgspec.ValidationError):  # an object of the model's own
            return output, JSON
    return output, JSON
