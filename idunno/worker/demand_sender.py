# Hands what this node's gateway has counted to the scheduler.
#
# Rule 1: Nothing is sent again or piles up. The next second brings newer figures, and none may
#         count twice.
from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks
from idunno.scheduler.core.common.messages import Demand

log = logging.getLogger("idunno.worker")

DEMANDS_MAX: Final = 200
"""In one call: each has up to 4 KB."""
UNDER_WAY_MAX: Final = 3


class DemandSender:
    def __init__(self, send: Callable[[list[Demand]], Awaitable[object]]) -> None:
        self._send, self._tasks, self._under_way = send, Tasks(), 0

    def heard(self, demands: list[Demand]) -> None:
        if self._under_way < UNDER_WAY_MAX:
            self._under_way += 1
            self._tasks.begin(self._tell(demands), "demand")

    async def close(self) -> None:
        self._under_way += UNDER_WAY_MAX  # so no more are sent
        await self._tasks.end()

    async def _tell(self, demands: list[Demand]) -> None:
        try:
            for at in range(0, len(demands), DEMANDS_MAX):
                await self._send(demands[at : at + DEMANDS_MAX])
        except IdunnoError as error:  # there is no scheduler now, or one of a release without this call
            log.debug("demand not told", extra={"error": str(error)})
        finally:
            self._under_way -= 1
