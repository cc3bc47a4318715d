# gRPC's standard services: health, for load balancers and probes, and reflection, for tools such as
# grpcurl.
#
# Rule 1: health needs no key, so it tells nothing about models.
from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from idunno.plugins.protocols.grpc.messages import HEALTH, INFERENCE, MESSAGES, POOL, REFLECTIONS, SERVICES, route
from idunno.plugins.protocols.interface.errors import NotFound, NotReady
from idunno.plugins.protocols.interface.serving import Gateway, HttpRoute, Request, Role

NOT_FOUND: Final = 5
LIVENESS: Final = "liveness"
"""The service that is healthy while the process lives. The others report the node's readiness."""


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    yield route(HEALTH, "Check", partial(_check, gateway), Role.ANYONE, early=True)
    yield route(HEALTH, "Watch", partial(_watch, gateway), Role.ANYONE, early=True)
    for name in REFLECTIONS:
        yield route(name, "ServerReflectionInfo", _reflect, Role.ANYONE, early=True)


def _status(gateway: Gateway, request: Request, name: str) -> str:
    if name == LIVENESS:
        return "SERVING"
    if name not in ("", INFERENCE):
        return "SERVICE_UNKNOWN"
    try:
        gateway.check_ready(request)
    except NotReady:
        return "NOT_SERVING"
    return "SERVING"


def _check(gateway: Gateway, request: Request, message: Any) -> None:
    status = _status(gateway, request, message.service)
    if status == "SERVICE_UNKNOWN":
        raise NotFound(f"there is no service {message.service[:80]!r}: name none, {INFERENCE} or {LIVENESS}")
    request.respond(MESSAGES["HealthCheckResponse"](status=status).SerializeToString())


def _watch(gateway: Gateway, request: Request, message: Any) -> None:
    sent = ""

    def update() -> None:
        nonlocal sent
        if (status := _status(gateway, request, message.service)) != sent:
            sent = status
            request.stream(MESSAGES["HealthCheckResponse"](status=status).SerializeToString())

    request.on_drain = update
    update()


def _reflect(request: Request, message: Any) -> None:
    """The descriptors are the same in every installation, so they need no key."""
    request.check_room()
    found: dict[str, Any]
    try:
        if (asked := message.WhichOneof("choice")) == "list_services":
            found = {"list_services_response": {"service": [{"name": name} for name in SERVICES]}}
        else:
            file = POOL.FindFileByName(message.file_by_filename) if asked == "file_by_filename" else _file_of(message)
            found = {"file_descriptor_response": {"file_descriptor_proto": [file.serialized_pb]}}
    except KeyError:
        found = {"error_response": {"error_code": NOT_FOUND, "error_message": "there is no such file or symbol"}}
    response = MESSAGES["Reflected"](valid_host=message.host, **found)
    response.original_request.MergeFromString(request.body)
    request.stream(response.SerializeToString())


def _file_of(message: Any) -> Any:
    """Raises KeyError. The pool finds no methods."""
    symbol = message.file_containing_symbol
    service, _, call = symbol.rpartition(".")
    return POOL.FindFileContainingSymbol(service if call in SERVICES.get(service, ()) else symbol)
