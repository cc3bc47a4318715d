# The part of the Open Inference Protocol that loads and unloads
# models.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from idunno.plugins.protocols.interface.errors import DeadlineExceeded
from idunno.plugins.protocols.interface.serving import Gateway, HttpRoute, Protocol, Request, Role, folder_of
from idunno.plugins.protocols.oip.core.load_files import load_files

LOAD_S: Final = 55.0
"""Clients of Triton wait for a minute."""


class Repository:
    """`reply` sends a document in the protocol's encoding."""

    def __init__(self, gateway: Gateway, reply: Callable[[Request, object], None]) -> None:
        self._gateway, self._reply = gateway, reply
        self.load, self.unload = gateway.action(self._load), gateway.action(self._unload)

    def routes(self) -> Iterator[HttpRoute]:
        yield HttpRoute("POST", "/v2/repository/models/{model}/load", self.load, Role.USER)
        yield HttpRoute("POST", "/v2/repository/models/{model}/unload", self.unload, Role.USER)

    async def _load(self, request: Request, model: str) -> None:
        await self._gateway.authenticate(request)  # first, because files take long to read
        if files := await asyncio.to_thread(load_files, request.body):
            await self._wait(request, model, self._deploy(request, model, files))
        else:
            await self._wait(request, model, self._gateway.set_loaded(request, model, loaded=True, timeout_s=LOAD_S))

    async def _unload(self, request: Request, model: str) -> None:
        await self._wait(request, model, self._gateway.set_loaded(request, model, loaded=False, timeout_s=LOAD_S))

    async def _deploy(self, request: Request, model: str, files: Mapping[str, bytes]) -> None:
        """Deploy one file as it is, or several as a folder, and wait until the model serves."""
        async with self._gateway.as_caller(request) as cluster, folder_of(files) as folder:
            await cluster.deploy(model, folder / next(iter(files)) if len(files) == 1 else folder)

    async def _wait(self, request: Request, model: str, change: Awaitable[object]) -> None:
        try:
            async with asyncio.timeout(LOAD_S):
                await change
        except TimeoutError:
            raise DeadlineExceeded(f"model {model} is still loading: see /v2/models/{model}/ready") from None
        if not request.is_over:
            self._reply(request, {})


PROTOCOL: Final = Protocol(lambda gateway: Repository(gateway, Request.respond_json).routes())
