# Asks this node's gateway for its last requests and figures,
# and for invitations.
from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from typing import Final

from idunno.gateway.control.messages import Invitation, Invite, Look, Seen
from idunno.gateway.inference.core.history import KEPT, PastRequest
from idunno.gateway.inference.core.stats import Counts

LOOK_S: Final = 2.0
"""A gateway that is silent for so long has ended or hangs."""


class GatewayStats:
    """`tell` sends to the gateway, and returns False if none runs or it has no room. Then, and if
    it does not answer, there is nothing to see."""

    def __init__(self, tell: Callable[[Look | Invite], bool]) -> None:
        self._tell, self._numbers = tell, itertools.count()
        self._waiting: dict[int, asyncio.Future[Seen]] = {}

    async def requests(self, *, after: int = 0, limit: int = KEPT, only_traced: bool = False) -> list[PastRequest]:
        """Newest first. `after`: the greatest number that the caller knows."""
        return (await self._look(Look(next(self._numbers), after, limit, only_traced))).requests

    async def counts(self) -> list[Counts]:
        """Of all models, since the gateway began: the next one begins at 0."""
        return (await self._look(Look(next(self._numbers), counts=True))).counts

    async def invitation(self, node: str) -> Invitation:
        """For the gateway of that node."""
        return (await self._look(Invite(next(self._numbers), node))).invitation

    def answered(self, seen: Seen) -> None:
        waiting = self._waiting.get(seen.id)
        if waiting is not None and not waiting.done():
            waiting.set_result(seen)

    async def _look(self, look: Look | Invite) -> Seen:
        if not self._tell(look):
            return Seen(look.id)
        answer: asyncio.Future[Seen] = asyncio.get_running_loop().create_future()
        self._waiting[look.id] = answer
        try:
            async with asyncio.timeout(LOOK_S):
                return await answer
        except TimeoutError:
            return Seen(look.id)
        finally:
            del self._waiting[look.id]
