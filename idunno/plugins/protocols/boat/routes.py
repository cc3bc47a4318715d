# Boat's HTTP API (docs/integrations/older-servers.md).
#
# Rule 1: every prediction is a durable request.
from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.cluster import DEFAULT, ECHO, stop_node
from idunno.plugins.protocols.interface.data import Body, Outputs
from idunno.plugins.protocols.interface.errors import IdunnoError, InvalidArgument, MethodNotAllowed, NoRoute, NotReady
from idunno.plugins.protocols.interface.serving import Gateway, HttpPrediction, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.json_values import decode_json

log = logging.getLogger("idunno.gateway")


class Refused(InvalidArgument):
    """Boat gives no reason."""


class _Query(msgspec.Struct):
    input: msgspec.Raw


class _Control(msgspec.Struct):
    cmd: str


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    for method in ("GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"):
        yield HttpRoute(
            method,
            "/",
            lambda request: request.respond(b"Hello from Boat API", kind=serving.TEXT),
            Role.ANYONE,
            early=True,
        )
    yield HttpRoute("GET", "/status", gateway.action(partial(_status, gateway=gateway)), Role.READER, early=True)
    yield HttpRoute("POST", "/predict", partial(_predict, gateway=gateway), Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/control", gateway.action(partial(_control, gateway=gateway)), Role.ADMIN, early=True)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    return (
        (400, b"", serving.TEXT)
        if isinstance(error, (Refused, NoRoute, MethodNotAllowed))
        else serving.usual_refusal(error)
    )


async def _status(request: Request, gateway: Gateway) -> None:
    async with gateway.as_reader() as cluster:
        status = await cluster.status()
    request.respond_json({"is_leader": status.scheduler == status.node})


async def _control(request: Request, gateway: Gateway) -> None:
    command = decode_json(request.body, _Control, Refused).cmd
    if command != "exit":
        raise Refused("the only command is exit")
    async with gateway.as_caller(request) as cluster:
        await stop_node(cluster)
        request.respond(b"", kind=serving.TEXT)


def _predict(request: Request, gateway: Gateway) -> None:
    if not request.body:
        raise Refused("the request has no body")
    _Prediction(gateway.service, request, _default_endpoint(gateway, request), _row(request.body)).submit()


def _default_endpoint(gateway: Gateway, request: Request) -> serving.ModelEndpoint:
    rights, names = request.rights, (DEFAULT, ECHO)
    if not rights.visible(names):
        raise rights.refusal()
    gateway.check_alias(*names)
    for name in names:
        if name in gateway.applications or name in gateway.models:
            return gateway.resolve(name)
    gateway.check_caught_up()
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
        assert isinstance(outputs, serving.ApplicationResponse)
        output = outputs.values[0] if len(outputs.values) == 1 else b"[%b]" % b",".join(outputs.values)
        fields = {"query_id": outputs.number, "output": msgspec.Raw(output), "default": bool(outputs.default)}
        body = msgspec.json.encode(fields)
        # Boat logs the output. Our logs hold no responses, so this only names the job.
        log.info("query answered", extra={"query_id": outputs.number, "job": outputs.job})
        self.request.respond(body, headers=b"content-location: /jobs/%b\r\n" % outputs.job.encode())


PROTOCOL: Final = Protocol(routes, refusal)
