"""Follows the stops that a command causes, and warns of kills."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed
from idunno.base.tasks import abandon
from idunno.client.connection.base import Base, Deadline, log
from idunno.features.stops.api import STOPS, AskStops, KilledProcess, StopReport
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S

ASK_S: Final = 3.0
FOLLOW_S: Final = 2.0
POLL_S: Final = 0.1
DRAIN_S: Final = 3.0
"""How long a command that is done waits for a drain. An open stream makes that last a minute."""


@asynccontextmanager
async def reporting_kills(
    client: Base, model: str, warn: Callable[[str], None], deadline: Deadline | None = None
) -> AsyncIterator[None]:
    """The context of a change that stops processes of the model. It waits for their shutdown, which
    does not count in a default `deadline`. With "", it reports on all models, and does not wait."""
    watch = _Watch(client, model, warn, deadline or client._deadline())
    following = asyncio.create_task(watch.follow())
    try:
        yield
    except ModelFailed:  # perhaps because of a file that was cut off
        await watch.check()
        raise
    finally:
        await abandon(following)
    await watch.await_stops()


@asynccontextmanager
async def awaiting_exits(
    client: Base, model: str, warn: Callable[[str], None], deadline: Deadline
) -> AsyncIterator[None]:
    """As `reporting_kills`, for a change that stops all its processes. It also waits for their
    drains. Raises DeadlineExceeded."""
    watch = _Watch(client, model, warn, deadline)
    yield
    if not await watch.await_stops(drain_s=math.inf):
        raise DeadlineExceeded(f"{model} is stopped, but not all its processes have exited yet: run this again to wait")


class _Watch:
    """The stops since a command began."""

    def __init__(self, client: Base, model: str, warn: Callable[[str], None], deadline: Deadline) -> None:
        self._client, self._model, self._warn, self._deadline = client, model, warn, deadline
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._now_s()
        self._reported: set[KilledProcess] = set()

    async def follow(self) -> None:
        while True:
            await asyncio.sleep(FOLLOW_S)
            await self.check()

    async def await_stops(self, drain_s: float = DRAIN_S) -> bool:
        """Returns whether all are over."""
        began_s = self._now_s()
        while True:
            report, waited_s = await self.check(), self._now_s() - began_s
            if not (report.signalled or report.draining):
                return True
            limit_s = STOP_TIMEOUT_MAX_S + drain_s if report.signalled else drain_s
            if waited_s >= limit_s or self._deadline.remaining_s <= 0:
                return False
            await asyncio.sleep(min(POLL_S + waited_s / 10, FOLLOW_S))

    async def check(self) -> StopReport:
        request = AskStops(self._model, self._now_s() - self._began_s)
        try:
            report = await self._client.session.call(STOPS, request, timeout_s=ASK_S)
        except IdunnoError as error:  # the command goes on; a node of an earlier release has no such report
            log.debug("the stops of processes are not known: %s", error)
            return StopReport()
        if report.draining or report.signalled:
            self._deadline.renew_default()
        for killed in report.killed:
            if killed not in self._reported:
                self._reported.add(killed)
                self._warn(_in_words(killed))
        return report


def _in_words(killed: KilledProcess) -> str:
    text = f"warning: {killed.model} version {killed.version} did not stop cleanly on {killed.node}: {killed.reason}"
    if killed.has_volume:
        text += f". A file may be cut off: `idunno volume show {killed.model}` lists the copies"
    return text
