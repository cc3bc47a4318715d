# Boat's HTTP API (docs/integrations/older-servers.md).
#
# Rule 1: every prediction is a durable request.
from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from idunno.base.aliases import DEFAULT, ECHO
from idunno.base.errors import IdunnoError, InvalidArgument, NotReady
from idunno.base.structs import decode_json
from idunno.features.durable.routes import location
from idunno.gateway.access.clients import UserClients
from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.control.node_api import STOP_NODE
from idunno.gateway.http import request as requests
from idunno.gateway.http.errors import MethodNotAllowed, NoRoute
from idunno.gateway.http.request import TEXT, Request
from idunno.gateway.http.router import FOR_PREDICT, HttpRoute
from idunno.gateway.inference.core.request import Body, Outputs
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.predictions import HttpPrediction
from idunno.wire.calls import Empty, Role
from idunno.wire.http_keys import Rights

log = logging.getLogger("idunno.gateway")

STOP_S: Final = 5.0


class Refused(InvalidArgument):
    """Boat gives no reason."""


class _Query(msgspec.Struct):
    input: msgspec.Raw


class _Control(msgspec.Struct):
    cmd: str


def routes(service: InferenceService, clients: UserClients) -> Iterator[HttpRoute]:
    for method in ("GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"):
        yield HttpRoute(
            method, "/", lambda request: request.respond(b"Hello from Boat API", kind=TEXT), Role.ANYONE, early=True
        )
    yield HttpRoute("GET", "/status", clients.action(partial(_status, clients=clients)), Role.READER, early=True)
    yield HttpRoute("POST", "/predict", partial(_predict, service=service), Role.USER, allow=FOR_PREDICT)
    yield HttpRoute("POST", "/control", clients.action(partial(_control, clients=clients)), Role.ADMIN, early=True)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    return (400, b"", TEXT) if isinstance(error, (Refused, NoRoute, MethodNotAllowed)) else requests.refusal(error)


async def _status(request: Request, clients: UserClients) -> None:
    async with clients.as_reader() as cluster:
        status = await cluster.status()
    request.respond_json({"is_leader": status.scheduler == status.node})


async def _control(request: Request, clients: UserClients) -> None:
    command = decode_json(request.body, _Control, Refused).cmd
    if command != "exit":
        raise Refused("the only command is exit")
    async with clients.cluster(request) as cluster:
        await cluster.session.call(STOP_NODE, Empty(), timeout_s=STOP_S)
        request.respond(b"", kind=TEXT)


def _predict(request: Request, service: InferenceService) -> None:
    if not request.body:
        raise Refused("the request has no body")
    _Prediction(service, request, _default_endpoint(service, request.rights), _row(request.body)).submit()


def _default_endpoint(service: InferenceService, rights: Rights) -> ModelEndpoint:
    if not rights.visible((DEFAULT, ECHO)):
        raise rights.refusal()
    service.check_alias(DEFAULT, ECHO)
    for name in (DEFAULT, ECHO):
        if name in service.applications.plans or name in service.backend.routes:
            return service.resolve(name)
    service.check_caught_up()
    raise NotReady("no application or model is called default or echo: try `idunno deploy echo example:echo`")


def _row(body: bytes) -> Body:
    """The value of `input`; otherwise the body as a string, or as a file if it is binary."""
    try:
        try:
            return Body(b"[%b]" % bytes(msgspec.json.decode(body, type=_Query).input), "json")
        except msgspec.MsgspecError, RecursionError:
            return Body(msgspec.json.encode([body.decode()]), "json")
    except UnicodeDecodeError:
        return Body(body)


class _Prediction(HttpPrediction):
    __slots__ = ()

    def is_durable(self) -> bool:
        return True

    def write(self, outputs: Outputs) -> None:
        assert isinstance(outputs, ApplicationResponse)
        output = outputs.values[0] if len(outputs.values) == 1 else b"[%b]" % b",".join(outputs.values)
        fields = {"query_id": outputs.number, "output": msgspec.Raw(output), "default": bool(outputs.default)}
        body = msgspec.json.encode(fields)
        # Boat logs the output. Our logs hold no responses, so this only names the job.
        log.info("query answered", extra={"query_id": outputs.number, "job": outputs.job})
        self.request.respond(body, headers=b"content-" + location(outputs.job))
