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

from idunno.base.errors import IdunnoError, ModelFailed, NotReady
from idunno.gateway import compat
from idunno.gateway.http.request import JSON, TEXT, Request, error_headers
from idunno.gateway.http.router import FOR_PREDICT, HttpRoute
from idunno.gateway.inference.core import parameters
from idunno.gateway.inference.core.request import Body, Outputs, PackedRows
from idunno.gateway.inference.parameters import of_query, signature_and_names
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.bodies import content_of
from idunno.gateway.protocols.common.predictions import HttpPrediction, check_ready, check_serves, wait_for_signature
from idunno.models import envelopes, invocations, options
from idunno.models.parameters import CONTRIBUTIONS, declares_contributions, wants_contributions
from idunno.models.signature import Signature, declares_tensors
from idunno.wire.calls import Role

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


def routes(service: InferenceService, model: str = "") -> Iterator[HttpRoute]:
    """`model`: the one that the address is bound to; "": the path names it."""
    prefix = "" if model else "/models/{model}"
    prober = Role.ANYONE if model else Role.READER  # strangers must not find out which models there are
    for method, path, action, role in (
        ("POST", "invocations", _invoke, Role.USER),
        ("GET", "ping", _ping, prober),
        ("GET", "health", _ping, prober),
        ("GET", "version", _version, Role.READER),
    ):
        serve = partial(_serve, action=action, service=service, model=model, is_public=role is Role.ANYONE)
        yield HttpRoute(method, f"{prefix}/{path}", serve, role, allow=FOR_PREDICT)


def _serve(
    request: Request,
    action: Callable[[Request, InferenceService, ModelEndpoint], None],
    service: InferenceService,
    model: str,
    is_public: bool,
) -> None:
    try:
        if not is_public:
            request.rights.check(model)
        endpoint = service.resolve(model)
        if endpoint.route.signature_pending:
            wait_for_signature(
                request, partial(_serve, action=action, service=service, model=model, is_public=is_public)
            )
        else:
            action(request, service, endpoint)
    except IdunnoError as error:
        _refuse(request, NotReady("the model is not ready") if is_public and request.is_stranger else error)


def _refuse(request: Request, error: IdunnoError) -> None:
    status = 400 if isinstance(error, ModelFailed) else error.http_status
    status, code, message = invocations.decode_error(str(error)) or (
        (status, ERROR_CODES.get(status, "BAD_REQUEST"), str(error))
    )
    body = msgspec.json.encode({"error_code": code, "message": message}) if code else message.encode()
    if not request.is_over:
        request.respond(body, status if 400 <= status < 600 else 500, JSON if code else TEXT, error_headers(error))


def _ping(request: Request, service: InferenceService, endpoint: ModelEndpoint) -> None:
    check_ready(service, request)
    check_serves(endpoint.route)
    request.respond(b"\n")


def _version(request: Request, service: InferenceService, endpoint: ModelEndpoint) -> None:
    signature = endpoint.route.signature
    request.respond(((signature is not None and signature.mlflow_version) or PROTOCOL_VERSION).encode())


def _invoke(request: Request, service: InferenceService, endpoint: ModelEndpoint) -> None:
    try:
        prediction = _read(request, service, endpoint)
    except IdunnoError as error:
        endpoint.count_refusal(error)
        raise
    prediction.submit()


def _read(request: Request, service: InferenceService, endpoint: ModelEndpoint) -> HttpPrediction:
    signature, is_application = endpoint.route.signature, not endpoint.route.version
    if signature is None and not is_application:
        check_serves(endpoint.route)
        raise NotReady(f"this node does not know the signature of {endpoint.route.model} yet: try again")
    by_mlflow = signature is not None and _is_mlflow(signature) and not _asks_contributions(request, signature)
    prediction = (_OfMlflow if by_mlflow else _OfRows)(service, request, endpoint, Body(b""))
    prediction.content = prediction.repack(endpoint)
    return prediction


def _asks_contributions(request: Request, signature: Signature) -> bool:
    """MLflow's own code cannot add them. Raises InvalidArgument, TooLarge."""
    if declares_contributions(signature) or compat.may_lack_parameters(signature):
        return False
    given = of_query(request.target) if b"?" in request.target else {}
    if CONTRIBUTIONS.encode() in request.body and (found := envelopes.split(request.body, signature, ())):
        given |= found.offered | found.params
    return wants_contributions(given)


def _is_mlflow(signature: Signature) -> bool:
    return bool(signature.mlflow_version) if signature.has_all_parameters else compat.is_mlflow_by_kind(signature)


class _OfRows(HttpPrediction):
    __slots__ = ()

    def repack(self, endpoint: ModelEndpoint) -> PackedRows | Body:
        content, self.note = content_of(self.service, self.request, endpoint)
        return content

    def refuse(self, error: IdunnoError) -> None:
        if self.number:
            self.request.id_header = self.service.history.header % self.number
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

    def repack(self, endpoint: ModelEndpoint) -> Body:
        request, (_, declared) = self.request, signature_and_names(self.service, endpoint)
        kind = request.headers.get(b"content-type", b"")[:CONTENT_TYPE_BYTES_MAX].decode("latin-1") or "none"
        content = Body(request.body, "", options.encode(options.Options(invocation=kind)))
        content, self.note = parameters.attach(content, of_query(request.target), declared)
        return content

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
