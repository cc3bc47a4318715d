# The part of the Open Inference Protocol that loads and unloads
# models.
from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Iterator
from typing import Final, Protocol

from idunno.base.errors import DeadlineExceeded, ModelFailed
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import HttpRoute
from idunno.gateway.protocols.oip.core.load_files import load_files
from idunno.scheduler.api.applications import SPREAD_NEWS
from idunno.scheduler.api.calls import GET_MODEL, LOAD, GetModel, LoadModel
from idunno.wire.calls import A, Actor, Empty, Method, Q, Role

LOAD_S: Final = 55.0
"""Clients of Triton wait for a minute."""
POLL_S: Final = 10.0


class Node(Protocol):
    async def call(self, method: Method[Q, A], request: Q, person: Actor, timeout_s: float) -> A:
        """Raises what the node raises, Exhausted, DeadlineExceeded."""
        ...


class Repository:
    def __init__(self, people: UserClients, node: Node) -> None:
        self._people, self._node = people, node

    def routes(self) -> Iterator[HttpRoute]:
        for how, work in ("load", self._load), ("unload", self._unload):
            yield HttpRoute("POST", f"/v2/repository/models/{{model}}/{how}", self._people.action(work), Role.USER)

    async def _load(self, request: Request, model: str) -> None:
        person = await self._people.access.person(request)  # first: files take long to read
        if files := await asyncio.to_thread(load_files, request.body):
            await _answer(request, model, self._people.deploy(request, model, files))
        else:
            await _answer(request, model, self._set(request, person, model, loaded=True))

    async def _unload(self, request: Request, model: str) -> None:
        person = await self._people.access.person(request)
        await _answer(request, model, self._set(request, person, model, loaded=False))

    async def _set(self, request: Request, person: Actor, model: str, *, loaded: bool) -> None:
        """Returns when the model answers, or none does any more."""
        wanted = LoadModel(model, loaded, secrets.token_hex(16))
        await self._node.call(LOAD, wanted, person, LOAD_S)
        # The scheduler has answered. After a read this node knows of the change, too.
        info = await self._node.call(GET_MODEL, GetModel(model), person, LOAD_S)
        while loaded and info.state == "undeployed" and not request.is_over:
            info = await self._node.call(GET_MODEL, GetModel(model, POLL_S, info), person, LOAD_S)
        if loaded and info.state == "failed":
            raise ModelFailed(f"model {model} cannot be loaded: {info.reason}")
        await self._node.call(SPREAD_NEWS, Empty(), person, LOAD_S)


async def _answer(request: Request, model: str, change: Awaitable[object]) -> None:
    try:
        async with asyncio.timeout(LOAD_S):
            await change
    except TimeoutError:
        raise DeadlineExceeded(f"model {model} is still being set up: see /v2/models/{model}/ready") from None
    if not request.is_over:
        request.answer(b"{}")
