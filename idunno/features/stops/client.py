"""Follows the stops that a command causes, and warns of kills."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed
from idunno.base.tasks import abandon
from idunno.base.text import some_of
from idunno.client.connection.base import Base, Deadline, log
from idunno.features.stops.api import STOPS, AskStops, KilledProcess, StopReport
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S

ASK_S: Final = 3.0
FOLLOW_S: Final = 2.0
POLL_S: Final = 0.05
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
    drains, and for each living node to confirm the exits. Raises DeadlineExceeded."""
    watch = _Watch(client, model, warn, deadline)
    yield
    if down := (await watch.await_exits()).down:
        warn(f"warning: {model} may still run on {some_of(down)}, which cannot be reached: see `idunno members`")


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

    async def await_stops(self) -> None:
        began_s = self._now_s()
        while True:
            report, waited_s = await self.check(), self._now_s() - began_s
            limit_s = STOP_TIMEOUT_MAX_S + DRAIN_S if report.signalled else DRAIN_S
            if not (report.signalled or report.draining) or waited_s >= limit_s or self._deadline.remaining_s <= 0:
                return
            await asyncio.sleep(_pause_s(waited_s))

    async def await_exits(self) -> StopReport:
        """Returns the report that has confirmed them. Raises DeadlineExceeded."""
        while True:
            try:
                report = await self._ask(is_confirmed=True)
                if not (why := _why_unconfirmed(report)):
                    return report
            except IdunnoError as error:
                why = f"it is not known whether its processes have exited ({error})"
            if self._deadline.remaining_s <= 0:
                raise DeadlineExceeded(f"{self._model} is stopped, but {why}: run this again to wait")
            await asyncio.sleep(_pause_s(self._now_s() - self._began_s))

    async def check(self) -> StopReport:
        try:
            return await self._ask(is_confirmed=False)
        except IdunnoError as error:  # the command goes on
            log.debug("the stops of processes are not known: %s", error)
            return StopReport()

    async def _ask(self, *, is_confirmed: bool) -> StopReport:
        request = AskStops(self._model, self._now_s() - self._began_s, is_confirmed)
        report = await self._client.session.call(STOPS, request, timeout_s=ASK_S)
        if report.draining or report.signalled:
            self._deadline.renew_default()
        for killed in report.killed:
            if killed not in self._reported:
                self._reported.add(killed)
                self._warn(_in_words(killed))
        return report


def _pause_s(waited_s: float) -> float:
    return min(POLL_S + waited_s / 50, FOLLOW_S)


def _why_unconfirmed(report: StopReport) -> str:
    if report.draining or report.signalled:
        return "not all its processes have exited yet"
    return f"{some_of(report.silent)} did not confirm that its processes have exited" if report.silent else ""


def _in_words(killed: KilledProcess) -> str:
    text = f"warning: {killed.model} version {killed.version} did not stop cleanly on {killed.node}: {killed.reason}"
    if killed.has_volume:
        text += f". A file may be cut off: `idunno volume show {killed.model}` lists the copies"
    return text
