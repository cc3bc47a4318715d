# The API of MLflow's scoring server (docs/integrations/mlflow.md). It names no model, so it is
# served below /models/NAME, and at the root of an address that is bound to one model.
#
# Rule 1: an MLflow model's process answers with MLflow's own code. Any other model reads the body
#         as at /models/NAME.
from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import msgspec

from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.data import Body, Outputs, Signature, declares_tensors, invocations
from idunno.plugins.protocols.interface.errors import IdunnoError, ModelFailed, NotReady
from idunno.plugins.protocols.interface.serving import (
    BodyPrediction,
    Gateway,
    HttpPrediction,
    HttpRoute,
    Protocol,
    Request,
    Role,
)

PROTOCOL_VERSION: Final = "2.0.0"
"""The release that introduced this protocol. Clients choose their payloads by the version."""
ERROR_CODES: Final = {
    401: "UNAUTHENTICATED",
    403: "PERMISSION_DENIED",
    404: "RESOURCE_DOES_NOT_EXIST",
    409: "RESOURCE_CONFLICT",
    429: "REQUEST_LIMIT_EXCEEDED",
    500: "INTERNAL_ERROR",
    503: "TEMPORARILY_UNAVAILABLE",
    504: "DEADLINE_EXCEEDED",
}
"""MLflow's, by status. All others are BAD_REQUEST."""
CONTENT_TYPE_BYTES_MAX: Final = 200
_decode_row: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    model = gateway.bound_model  # without one, the path names it
    prefix = "" if model else "/models/{model}"
    prober = Role.ANYONE if model else Role.READER  # strangers must not find out which models there are
    for method, path, action, role in (
        ("POST", "invocations", _invoke, Role.USER),
        ("GET", "ping", _ping, prober),
        ("GET", "health", _ping, prober),
        ("GET", "version", _version, Role.READER),
    ):
        serve = partial(_serve, action=action, gateway=gateway, model=model, is_public=role is Role.ANYONE)
        yield HttpRoute(method, f"{prefix}/{path}", serve, role, allow=serving.FOR_PREDICT)


def _serve(
    request: Request,
    action: Callable[[Request, Gateway, serving.ModelEndpoint], None],
    gateway: Gateway,
    model: str,
    is_public: bool,
) -> None:
    try:
        if not is_public:
            request.rights.check(model)
        endpoint = gateway.resolve(model)
        if endpoint.route.signature_pending:
            serving.wait_for_signature(
                request, partial(_serve, action=action, gateway=gateway, model=model, is_public=is_public)
            )
        else:
            action(request, gateway, endpoint)
    except IdunnoError as error:
        _refuse(request, NotReady("the model is not ready") if is_public and request.is_stranger else error)


def _refuse(request: Request, error: IdunnoError) -> None:
    status = 400 if isinstance(error, ModelFailed) else error.http_status
    status, code, message = invocations.decode_error(error) or (
        (status, ERROR_CODES.get(status, "BAD_REQUEST"), str(error))
    )
    body = msgspec.json.encode({"error_code": code, "message": message}) if code else message.encode()
    if not request.is_over:
        request.respond(
            body,
            status if 400 <= status < 600 else 500,
            serving.JSON if code else serving.TEXT,
            serving.error_headers(error),
        )


def _ping(request: Request, gateway: Gateway, endpoint: serving.ModelEndpoint) -> None:
    gateway.check_ready(request)
    serving.check_serves(endpoint.route)
    request.respond(b"\n")


def _version(request: Request, gateway: Gateway, endpoint: serving.ModelEndpoint) -> None:
    signature = endpoint.route.signature
    request.respond(((signature is not None and signature.mlflow_version) or PROTOCOL_VERSION).encode())


def _invoke(request: Request, gateway: Gateway, endpoint: serving.ModelEndpoint) -> None:
    try:
        prediction = _read(request, gateway, endpoint)
    except IdunnoError as error:
        endpoint.count_refusal(error)
        raise
    prediction.submit()


def _read(request: Request, gateway: Gateway, endpoint: serving.ModelEndpoint) -> HttpPrediction:
    signature, is_application = endpoint.route.signature, not endpoint.route.version
    if signature is None and not is_application:
        serving.check_serves(endpoint.route)
        raise NotReady(f"this node does not know the signature of {endpoint.route.model} yet: try again")
    # MLflow's own code cannot add contributions.
    by_mlflow = (
        signature is not None
        and _is_mlflow(signature)
        and not serving.asks_contributions(endpoint.route, request.target, request.body)
    )
    prediction = (_OfMlflow if by_mlflow else _OfRows)(gateway.service, request, endpoint, Body(b""))
    prediction.content = prediction.repack(endpoint)
    return prediction


def _is_mlflow(signature: Signature) -> bool:
    if signature.has_all_parameters:
        return bool(signature.mlflow_version)
    # It was stored before signatures had `mlflow_version`.
    return signature.kind == "mlflow" or (signature.kind == "mlserver" and signature.inputs[0].meaning != "request")


class _OfRows(BodyPrediction):
    __slots__ = ()

    def write_error(self, error: IdunnoError) -> None:
        _refuse(self.request, error)

    def write(self, outputs: Outputs) -> None:
        try:
            body = self.body(outputs)
        except (msgspec.MsgspecError, LookupError) as error:
            return self.refuse(ModelFailed(f"the outputs of {self.model} do not match its signature: {error}"))
        return self.request.respond(body)

    def body(self, outputs: Outputs) -> bytes:
        signature = self.endpoint.route.signature
        if signature is None or not declares_tensors(signature.kind) or signature.top_k:
            return b'{"predictions":[%b]}' % b",".join(outputs.values)
        return msgspec.json.encode({"predictions": _of_onnx(signature, outputs, self.request.body)})


class _OfMlflow(_OfRows):
    __slots__ = ()

    def repack(self, endpoint: serving.ModelEndpoint) -> Body:
        request = self.request
        kind = request.headers.get(b"content-type", b"")[:CONTENT_TYPE_BYTES_MAX].decode("latin-1") or "none"
        return self.attach(endpoint, Body(request.body, "", invocations.encode_options(kind)), {})

    def body(self, outputs: Outputs) -> bytes:
        return invocations.decode_response(outputs.values[0])


def _of_onnx(signature: Signature, outputs: Outputs, body: bytes) -> object:
    """As MLflow's flavour onnx: records for a table, and each output's rows for tensors."""
    names = [spec.name for spec in signature.outputs]
    rows = [_decode_row(row) if len(names) > 1 else {names[0]: msgspec.Raw(row)} for row in outputs.values]
    if body.lstrip()[:1] == b"{" and b'"dataframe_' not in body:
        return {name: [row[name] for row in rows] for name in names}
    single = [spec.name for spec in signature.outputs if set(spec.row_shape) == {1}]
    return [row | {name: msgspec.Raw(bytes(row[name]).strip(b"[]")) for name in single} for row in rows]


PROTOCOL: Final = Protocol(routes)
