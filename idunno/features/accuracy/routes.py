# Labels and accuracy over HTTP (docs/reference/drift-and-accuracy.md).
#
# Rule 1: the gateway's client compares the labels, in a thread. That slows the predictions here, so
#         bodies are small, and large ones take turns.
from __future__ import annotations

import asyncio
import io
from contextlib import nullcontext
from typing import Any, Final
from urllib.parse import parse_qs

import msgspec

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.forms import fields
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import FOR_FEEDBACK, FOR_METRICS, HttpRoute
from idunno.wire.calls import Role
from idunno.wire.http_keys import FEEDBACK, METRICS

BODY_BYTES_MAX: Final = 4 * 1024 * 1024
SMALL_BYTES: Final = 16 * 1024
PARAMETERS: Final = ("column", "key", "job", "new_classes")


class AccuracyRoutes:
    def __init__(self, clients: UserClients) -> None:
        self._clients, self._turn = clients, asyncio.Lock()

    def routes(self) -> list[HttpRoute]:
        return [
            HttpRoute(
                "POST", "/models/{model}/feedback", self._clients.action(self._feedback), Role.USER, allow=FOR_FEEDBACK
            ),
            HttpRoute(
                "GET", "/models/{model}/accuracy", self._clients.action(self._accuracy), Role.READER, allow=FOR_METRICS
            ),
        ]

    async def _accuracy(self, request: Request, model: str) -> None:
        async with self._clients.cluster(request, METRICS) as cluster:
            request.respond_json((await cluster.accuracy(model)).document())

    async def _feedback(self, request: Request, model: str) -> None:
        if len(request.body) > BODY_BYTES_MAX:
            raise TooLarge(f"a request may have {BODY_BYTES_MAX} bytes of labels: split them, or use `idunno feedback`")
        chosen, turn = _parameters(request), self._turn if len(request.body) > SMALL_BYTES else nullcontext()
        async with self._clients.cluster(request, FEEDBACK) as cluster, turn:
            found = await cluster.feedback(model, await asyncio.to_thread(_labels, request), **chosen)
        request.respond_json(found)


def _parameters(request: Request) -> dict[str, Any]:
    given = parse_qs(request.target.partition(b"?")[2].decode(errors="replace"), keep_blank_values=True)
    if unknown := [name for name in given if name not in PARAMETERS]:
        raise InvalidArgument(f"{unknown[0][:40]!r} is not a parameter of this route: use {', '.join(PARAMETERS)}")
    chosen: dict[str, Any] = {name: values if name == "key" else values[-1] for name, values in given.items()}
    if (new_classes := chosen.pop("new_classes", "false")) not in ("true", "false"):
        raise InvalidArgument(f"new_classes is {new_classes[:40]!r}: write true or false")
    return chosen | {"new_classes": new_classes == "true"}


def _labels(request: Request) -> Any:
    """JSON values, or an open file. Never a string, which would be a path on this machine."""
    body, kind = request.body, request.headers.get(b"content-type", b"")
    if kind.lower().startswith(b"multipart/form-data"):
        if len(form := fields(body, kind)) != 1:
            raise InvalidArgument("the form must have one field: send the file with the labels")
        body = form[0].content
    try:
        found = msgspec.json.decode(body)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # a file of another format
        return io.BytesIO(body)
    return found if isinstance(found, list | dict) else io.BytesIO(body)
