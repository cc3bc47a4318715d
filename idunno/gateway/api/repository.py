# idunno/gateway/api/repository.py: the part of the Open Inference Protocol that loads and unloads
# models.
from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Iterator
from typing import Any, Final, Protocol

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, InternalError, InvalidArgument, ModelFailed
from idunno.base.tasks import Tasks
from idunno.gateway.api.access import Access
from idunno.gateway.api.router import Route
from idunno.gateway.http.errors import NotImplementedYet
from idunno.gateway.http.request import Request
from idunno.scheduler.core.api import GET_MODEL, LOAD, GetModel, LoadModel
from idunno.scheduler.core.application_api import SPREAD_NEWS
from idunno.wire.calls import A, Actor, Empty, Method, Q, Role

log = logging.getLogger("idunno.gateway")

LOAD_S: Final = 55.0
"""Clients of Triton wait for a minute."""
POLL_S: Final = 10.0
JSON_BYTES_MAX: Final = 1024 * 1024
"""Only files are longer. All other requests wait while the JSON is read."""


class Node(Protocol):
    async def call(self, method: Method[Q, A], request: Q, person: Actor, timeout_s: float) -> A:
        """Raises what the node raises, Exhausted, DeadlineExceeded."""
        ...


class Repository:
    def __init__(self, access: Access, node: Node) -> None:
        self._access, self._node, self._tasks = access, node, Tasks()

    def routes(self) -> Iterator[Route]:
        yield Route("POST", "/v2/repository/models/{model}/load", self.load, Role.USER)
        yield Route("POST", "/v2/repository/models/{model}/unload", self.unload, Role.USER)

    def load(self, request: Request, model: str) -> None:
        given = _parameters(request.body)
        if files := [name for name in given if name == "config" or name.startswith("file:")]:
            raise NotImplementedYet(
                f"load takes no files yet, and so no {files[0][:80]!r}: `idunno deploy {model} PATH` brings new ones"
            )
        self._begin(request, model, loaded=True)

    def unload(self, request: Request, model: str) -> None:
        _parameters(request.body)
        self._begin(request, model, loaded=False)

    def _begin(self, request: Request, model: str, *, loaded: bool) -> None:
        self._tasks.begin(self._answer(request, model, loaded=loaded), "change")

    async def _answer(self, request: Request, model: str, *, loaded: bool) -> None:
        try:
            async with asyncio.timeout(LOAD_S):
                await self._set(request, model, loaded=loaded)
        except TimeoutError:
            request.refuse(DeadlineExceeded(f"model {model} is still being set up: see /v2/models/{model}/ready"))
        except IdunnoError as error:
            request.refuse(error)
        except Exception:
            log.exception("change over HTTP failed", extra={"model": model[:80]})
            request.refuse(InternalError("this is a mistake in idunno: the node's log has it"))
        else:
            if not request.is_over:
                request.answer(b"{}")

    async def _set(self, request: Request, model: str, *, loaded: bool) -> None:
        """Returns when the model answers, or none does any more."""
        person = await self._access.person(request)
        wanted = LoadModel(model, loaded, secrets.token_hex(16))
        await self._node.call(LOAD, wanted, person, LOAD_S)
        # The scheduler has answered. After a read this node knows of the change, too.
        info = await self._node.call(GET_MODEL, GetModel(model), person, LOAD_S)
        while loaded and info.state == "undeployed" and not request.is_over:
            info = await self._node.call(GET_MODEL, GetModel(model, POLL_S, info), person, LOAD_S)
        if loaded and info.state == "failed":
            raise ModelFailed(f"model {model} cannot be loaded: {info.reason}")
        await self._node.call(SPREAD_NEWS, Empty(), person, LOAD_S)


def _parameters(body: bytes) -> dict[str, Any]:
    """Clients send an empty body, or JSON with more than anybody needs. Raises InvalidArgument."""
    if len(body) > JSON_BYTES_MAX:
        raise NotImplementedYet("load takes no files yet: `idunno deploy` brings new models and versions")
    if not body.strip():
        return {}
    try:
        parameters = msgspec.json.decode(body, type=dict[str, Any]).get("parameters")
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"the body is no JSON object: {error}") from error
    return parameters if isinstance(parameters, dict) else {}
