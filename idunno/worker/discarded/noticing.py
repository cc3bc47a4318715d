"""Finds out whether a running process has written data.

Rule 1: A file that a request makes and removes again is no data. So a finding is confirmed between
        requests, unless it is a database.
Rule 2: That holds up requests. So once it was in vain, it is rare, unless the process is idle or
        the names are new.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from idunno.worker.discarded import scratch
from idunno.worker.discarded.pace import Pace, Work
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord


class Watch:
    """That over one loaded process. It changes the process's record."""

    def __init__(self, process: AppProcess) -> None:
        assert process.runner is not None
        self._process, self._runner, self._pace = process, process.runner, Pace()
        self._now_s = asyncio.get_running_loop().time
        self._suspects: Sequence[str] = ()  # the last finding, while it is unconfirmed
        self._restless: Sequence[str] = ()  # the finding of the last hold, if the process did not come to rest

    @property
    def is_due(self) -> bool:
        return self._pace.is_due(self._now_s(), self._work(), has_data=bool(self._process.record.has_data))

    async def check(self, *, is_urgent: bool) -> None:
        """`is_urgent`: another process may be about to take over. Raises IdunnoError."""
        process, work, began_s = self._process, self._work(), self._now_s()
        try:
            found = await process.surveyed(is_thorough=is_urgent)
        finally:
            self._pace.on_checked(began_s, self._now_s(), work)
        if found.has_data and not (found.has_database or process.record.has_data):
            self._suspects = found.files
            if (confirmed := await self._confirmed(found, is_urgent=is_urgent)) is None:
                self._pace.on_unsettled()
                return
            found = confirmed
        has_scratch = not found.has_data and (self._suspects or found.scratch)
        patterns = scratch.learned(found, [*self._suspects, *found.files]) if has_scratch else []
        self._suspects = ()
        await process.on_found(found, patterns)

    async def _confirmed(self, found: SetRecord, *, is_urgent: bool) -> SetRecord | None:
        """What the process has between requests; None if that is unknown."""
        if not self._process.is_serving or not (is_urgent or self._may_hold(found)):
            return None
        async with self._runner.between_requests() as is_at_rest:
            again = await self._process.surveyed(is_thorough=False)
        is_certain = is_at_rest or not again.has_data or self._outlasts_requests(again, is_urgent=is_urgent)
        self._restless = () if is_certain else again.files
        if not (is_certain and again.has_data):
            self._pace.on_held_in_vain(self._now_s())
        return again if is_certain else None

    def _may_hold(self, found: SetRecord) -> bool:
        """Rule 2."""
        is_new = not (self._restless or scratch.has_only_scratch(found))
        return is_new or self._pace.may_hold(self._now_s())

    def _outlasts_requests(self, found: SetRecord, *, is_urgent: bool) -> bool:
        """For a web app that never rests, as with long polling. A model rests after its job."""
        has_lasted = is_urgent or found.files[0] in self._restless
        return self._process.is_web and has_lasted and not scratch.has_only_scratch(found)

    def _work(self) -> Work:
        return Work(self._runner.last_request_s, self._process.changed_ns, self._runner.cpu_s)
