# Sends the request counts of this node's gateway to the scheduler.
#
# Rule 1: Nothing is resent or queued. The next second brings newer counts, and no request may be
# counted twice.
from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks
from idunno.scheduler.core.common.messages import Demand

log = logging.getLogger("idunno.worker")

DEMANDS_MAX: Final = 200
"""The most demands in one call: each takes up to 4 KB."""
IN_FLIGHT_MAX: Final = 3


class DemandSender:
    def __init__(self, send: Callable[[list[Demand]], Awaitable[object]]) -> None:
        self._send, self._tasks, self._in_flight = send, Tasks(), 0

    def submit(self, demands: list[Demand]) -> None:
        if self._in_flight < IN_FLIGHT_MAX:
            self._in_flight += 1
            self._tasks.begin(self._send_all(demands), "demand")

    async def close(self) -> None:
        self._in_flight += IN_FLIGHT_MAX  # so no more are sent
        await self._tasks.end()

    async def _send_all(self, demands: list[Demand]) -> None:
        try:
            for at in range(0, len(demands), DEMANDS_MAX):
                await self._send(demands[at : at + DEMANDS_MAX])
        except IdunnoError as error:  # there is no scheduler now
            log.debug("demand not sent", extra={"error": str(error)})
        finally:
            self._in_flight -= 1
