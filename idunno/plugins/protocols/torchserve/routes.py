# TorchServe's inference API, and the model list of its management API
# (docs/integrations/other-servers.md).
#
# Rule 1: a version in a path is the one that the model's archive states, however often it was
#         deployed. Only for other models it is idunno's number.
# Rule 2: the response is the handler's output: strings and bytes as they are, other values as JSON.
from __future__ import annotations

import base64
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.data import Body, ModelRoute, Outputs
from idunno.plugins.protocols.interface.errors import IdunnoError, ModelFailed, NoRoute, NotFound
from idunno.plugins.protocols.interface.serving import BodyPrediction, Gateway, HttpRoute, Protocol, Request, Role

BINARY: Final = b"application/octet-stream"
EXCEPTIONS: Final = {
    400: "BadRequestException",
    404: "ModelNotFoundException",
    405: "MethodNotAllowedException",
    503: "ServiceUnavailableException",
}
"""By status. TorchServe names an error's Java class."""


class NoVersion(NotFound):
    """The model is there, but in another version."""


class _Bytes(msgspec.Struct, forbid_unknown_fields=True):
    b64: str


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    yield HttpRoute("GET", "/ping", partial(_ping, gateway=gateway), Role.ANYONE)
    yield HttpRoute("GET", "/models", partial(_list, gateway=gateway), Role.READER, allow=serving.FOR_CALLERS)
    for method in ("POST", "PUT"):  # the `curl -T` of its manual is a PUT
        for path in ("/predictions/{model}", "/predictions/{model}/{version}"):
            yield HttpRoute(method, path, partial(_predict, gateway=gateway), Role.USER, allow=serving.FOR_PREDICT)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    status, name = error.http_status, EXCEPTIONS.get(error.http_status, "InternalServerException")
    if isinstance(error, ModelFailed):
        status = 503
    elif isinstance(error, NoVersion):
        name = "ModelVersionNotFoundException"
    elif isinstance(error, NoRoute):
        name = "ResourceNotFoundException"
        error = NoRoute("this address has /ping, /models and /predictions/NAME")
    return status, msgspec.json.encode({"code": status, "type": name, "message": str(error)}), serving.JSON


def _ping(request: Request, gateway: Gateway) -> None:
    gateway.check_ready(request)
    request.respond(b'{"status":"Healthy"}')


def _list(request: Request, gateway: Gateway) -> None:
    gateway.check_caught_up()
    names = request.rights.visible(name for name, route in gateway.models.items() if route.state == "deployed")
    request.respond_json({"models": [{"modelName": name, "modelUrl": f"{name}.mar"} for name in names]})


def _predict(request: Request, gateway: Gateway, model: str, version: str = "") -> None:
    endpoint, number = gateway.resolve(model), 0
    if version:
        versions = (endpoint.route, *endpoint.route.others)
        if any(route.signature_pending for route in versions):
            return serving.wait_for_signature(request, partial(_predict, gateway=gateway, model=model, version=version))
        number = next((route.version for route in versions if version in _names(route)), 0)
        if not number:
            raise NoVersion(f"model {model} serves version {_names(endpoint.route)[0]}, not {version[:40]}")
        endpoint = gateway.endpoint(model, number)
    prediction = _Prediction(gateway.service, request, endpoint, Body(b""), number)
    prediction.content = prediction.repack(endpoint)
    return prediction.submit()


def _names(route: ModelRoute) -> tuple[str, ...]:
    """What a path may call this version."""
    signature = route.signature
    stated = "" if signature is None or signature.kind == "mlserver" else signature.stated_version
    return (stated,) if stated else (f"{route.version}.0", str(route.version))


class _Prediction(BodyPrediction):
    __slots__ = ()

    def write(self, outputs: Outputs) -> None:
        output = outputs.values[0] if len(outputs.values) == 1 else b"[%b]" % b",".join(outputs.values)
        content, kind = _as_returned(output)
        self.request.respond(content, kind=kind)


def _as_returned(output: bytes) -> tuple[bytes, bytes]:
    """Content and type of what the handler has returned."""
    if output.startswith(b'"'):
        return msgspec.json.decode(output, type=str).encode(), serving.TEXT
    if output.startswith(b'{"b64":'):
        try:
            return base64.b64decode(msgspec.json.decode(output, type=_Bytes).b64, validate=True), BINARY
        except ValueError, msgspec.ValidationError:  # an object of the model's own
            return output, serving.JSON
    return output, serving.JSON


PROTOCOL: Final = Protocol(routes, refusal)
