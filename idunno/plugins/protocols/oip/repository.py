# The part of the Open Inference Protocol that loads and unloads
# models.
from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from idunno.base.errors import DeadlineExceeded, ModelFailed
from idunno.gateway.access.clients import UserClients, folder_of
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import HttpRoute
from idunno.plugins.protocols.oip.core.load_files import load_files
from idunno.scheduler.api.applications import SPREAD_NEWS
from idunno.scheduler.api.calls import GET_MODEL, LOAD, GetModel, LoadModel
from idunno.wire.calls import Empty, Role

LOAD_S: Final = 55.0
"""Clients of Triton wait for a minute."""
POLL_S: Final = 10.0


class Repository:
    """`reply` sends a document in the protocol's encoding."""

    def __init__(self, clients: UserClients, reply: Callable[[Request, object], None]) -> None:
        self._clients, self._reply = clients, reply
        self.load, self.unload = clients.action(self._load), clients.action(self._unload)

    def routes(self) -> Iterator[HttpRoute]:
        yield HttpRoute("POST", "/v2/repository/models/{model}/load", self.load, Role.USER)
        yield HttpRoute("POST", "/v2/repository/models/{model}/unload", self.unload, Role.USER)

    async def _load(self, request: Request, model: str) -> None:
        await self._clients.access.authenticate(request)  # first, because files take long to read
        if files := await asyncio.to_thread(load_files, request.body):
            await self._wait(request, model, self._deploy(request, model, files))
        else:
            await self._wait(request, model, self._set(request, model, loaded=True))

    async def _unload(self, request: Request, model: str) -> None:
        await self._wait(request, model, self._set(request, model, loaded=False))

    async def _deploy(self, request: Request, model: str, files: Mapping[str, bytes]) -> None:
        """Deploy one file as it is, or several as a folder, and wait until the model serves."""
        async with self._clients.cluster(request) as cluster, folder_of(files) as folder:
            await cluster.deploy(model, folder / next(iter(files)) if len(files) == 1 else folder)

    async def _set(self, request: Request, model: str, *, loaded: bool) -> None:
        """Returns when the model serves, or no node serves it any more."""
        async with self._clients.cluster(request) as cluster:
            session = cluster.session
            await session.call(LOAD, LoadModel(model, loaded, secrets.token_hex(16)), timeout_s=LOAD_S)
            # The scheduler has made the change. After a read, this node knows of it too.
            info = await session.call(GET_MODEL, GetModel(model), timeout_s=LOAD_S)
            while loaded and info.state == "undeployed" and not request.is_over:
                info = await session.call(GET_MODEL, GetModel(model, POLL_S, info), timeout_s=LOAD_S)
            if loaded and info.state == "failed":
                raise ModelFailed(f"model {model} cannot be loaded: {info.reason}")
            await session.call(SPREAD_NEWS, Empty(), timeout_s=LOAD_S)

    async def _wait(self, request: Request, model: str, change: Awaitable[object]) -> None:
        try:
            async with asyncio.timeout(LOAD_S):
                await change
        except TimeoutError:
            raise DeadlineExceeded(f"model {model} is still loading: see /v2/models/{model}/ready") from None
        if not request.is_over:
            self._reply(request, {})
