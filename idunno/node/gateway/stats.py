# Fetches recent requests, statistics and invitations from this node's gateway.
from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from typing import Final

from idunno.features.dashboard.core.request_filter import RequestFilter
from idunno.gateway.control.messages import ControlResponse, GetStats, Invitation, Invite
from idunno.gateway.inference.core.health import FailingVersion
from idunno.gateway.inference.core.history import KEPT_MAX, PastRequest
from idunno.gateway.inference.core.stats import Counts

TIMEOUT_S: Final = 2.0
"""A gateway that is silent for this long has ended or hangs."""


class GatewayStats:
    """`send` returns False if no gateway runs or it has no room. Then, and if the gateway does not
    respond, the result is empty."""

    def __init__(self, send: Callable[[GetStats | Invite], bool]) -> None:
        self._send, self._numbers = send, itertools.count()
        self._waiting: dict[int, asyncio.Future[ControlResponse]] = {}

    async def requests(
        self, *, after: int = 0, limit: int = KEPT_MAX, only_traced: bool = False, wanted: RequestFilter | None = None
    ) -> list[PastRequest]:
        """Newest first. `after`: the greatest number that the caller knows."""
        return (await self._call(GetStats(next(self._numbers), after, limit, only_traced, wanted=wanted))).requests

    async def counts(self) -> list[Counts]:
        """The statistics of all models. They restart at 0 with each gateway."""
        return (await self._call(GetStats(next(self._numbers), counts=True))).counts

    async def failing(self) -> list[FailingVersion] | None:
        """The versions that fail its requests. None: the gateway does not respond."""
        return (await self._call(GetStats(next(self._numbers), health=True))).failing

    async def invitation(self, node: str, *, at_node_port: bool) -> Invitation:
        """An invitation for the gateway of `node`."""
        return (await self._call(Invite(next(self._numbers), node, at_node_port))).invitation

    def receive(self, response: ControlResponse) -> None:
        waiting = self._waiting.get(response.id)
        if waiting is not None and not waiting.done():
            waiting.set_result(response)

    async def _call(self, message: GetStats | Invite) -> ControlResponse:
        if not self._send(message):
            return ControlResponse(message.id)
        future: asyncio.Future[ControlResponse] = asyncio.get_running_loop().create_future()
        self._waiting[message.id] = future
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await future
        except TimeoutError:
            return ControlResponse(message.id)
        finally:
            del self._waiting[message.id]
