"""A web app's side of a hold (ipc/activity.py): new requests wait while the open ones finish."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection

from idunno.ipc.activity import APP_LOOP, HOLD_POLL_S, Activity
from idunno.models.hosted.web import is_event_stream
from idunno.runner.web.app_threads import AppThreads
from idunno.runner.web.call import AppCall


class RequestGate:
    """The gate before an app's handlers. `running`: the server's calls, with those that wait."""

    def __init__(self, activity: Activity, running: Collection[AppCall], threads: AppThreads) -> None:
        self._activity, self._running, self._threads = activity, running, threads
        self._waiting, self._is_idle = 0, True
        self._hold: asyncio.Task[None] | None = None

    def on_tick(self, *, is_last: bool) -> None:
        """Until the last tick the app may have work, which is looked at only during a hold."""
        self._is_idle = is_last
        if is_last:
            self._activity.rest(APP_LOOP)
        else:
            self.check()

    def check(self) -> bool:
        """Follow a hold that has begun. Returns whether the gate is open."""
        self._is_idle = False
        if self._hold is None and not self._activity.try_work(APP_LOOP):
            self._hold = asyncio.create_task(self._report_while_held())
        return self._hold is None

    async def wait(self) -> None:
        """Return when the hold has ended."""
        assert self._hold is not None
        self._waiting += 1
        try:
            await asyncio.shield(self._hold)
        finally:
            self._waiting -= 1

    async def _report_while_held(self) -> None:
        idle_checks = 0
        while not self._is_idle and not self._activity.try_work(APP_LOOP):
            idle_checks = 0 if self._has_work() else idle_checks + 1
            if idle_checks >= 2:  # at the first, a thread may be about to take its task
                self._activity.rest(APP_LOOP)
            await asyncio.sleep(HOLD_POLL_S)
        self._hold = None

    def _has_work(self) -> bool:
        streams = sum(is_event_stream(call.headers) and not call.is_complete for call in self._running)
        return len(self._running) > self._waiting + streams or self._threads.has_work(time.monotonic())
