"""Keeps this node's copy of the schedules current, and on the leader wakes the launcher.

Only a leader with an active schedule has a timer, and it sends nothing until a run is due."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import Index
from idunno.base.tasks import is_set_within
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.names import SCHEDULES
from idunno.features.schedules.service import views
from idunno.features.schedules.service.launcher import Launcher
from idunno.features.schedules.service.records import Schedule, ScheduleRecords
from idunno.node.system.context import NodeContext

log = logging.getLogger("idunno.node")

STEP_S: Final = 20.0
RETRY_S: Final = 2.0
SLEEP_MAX_S: Final = 60.0
"""The cluster's time may leap without an event."""


class Watcher:
    """Follows the schedules, and calls the launcher when one has work."""

    def __init__(self, node: NodeContext, records: ScheduleRecords, launcher: Launcher) -> None:
        self._driver = node.cluster.driver
        self._node = node
        self._records = records
        self._launcher = launcher
        self._changed = asyncio.Event()
        self.schedules: dict[str, Schedule] = {}
        node.applier.subscribe(self._follow, e.VersionMade, e.FileDeleted, e.JobChanged, e.JobsReplaced, e.ModelChanged)
        node.cluster.driver.on_leader.append(lambda leader, term: self._changed.set())

    async def run(self) -> None:
        while True:
            self._changed.clear()
            await is_set_within(self._changed, await self._check())

    def _follow(self, index: Index, effect: e.Effect) -> None:
        if self._matters(effect):
            self._changed.set()

    def _matters(self, effect: e.Effect) -> bool:
        if isinstance(effect, e.VersionMade | e.FileDeleted):
            return effect.name.startswith(SCHEDULES)
        if isinstance(effect, e.JobsReplaced):
            return True
        if not self.schedules or not self._driver.is_leader:
            return False
        if isinstance(effect, e.JobChanged):
            job = self._node.machine.ledger.find(effect.job)
            return job is not None and job.dataset is not None and bool(job.finished_ms)
        return True

    async def _check(self) -> float | None:
        """Returns the time until the next check; None: only after a change."""
        if self._driver.leader is None:  # nothing can be read
            return None
        began_ms, names = self._node.now_ms(), self._records.names()
        self.schedules = {name: self.schedules[name] for name in names if name in self.schedules}
        succeeded = [await _attempt(self._refresh(name), name) for name in names]
        # Of two schedules that share an output, the one that has waited longer goes first.
        for schedule in sorted(self.schedules.values(), key=lambda schedule: schedule.runs.after_ms):
            if self._driver.is_leader and self._launcher.has_work(schedule):
                succeeded.append(await _attempt(self._launcher.advance(schedule.name), schedule.name))
        if self._driver.is_leader:
            succeeded.append(await _attempt(self._launcher.remove_orphans(), ""))
        return self._until_due_s(began_ms) if all(succeeded) else RETRY_S

    async def _refresh(self, name: str) -> None:
        if (schedule := await self._records.find(name)) is not None:
            self.schedules[name] = schedule

    def _until_due_s(self, checked_ms: int) -> float | None:
        """A schedule that was due at `checked_ms` waits for the end of a job."""
        if not self._driver.is_leader:
            return None
        times = [views.due_ms(self._node.machine, schedule) for schedule in self.schedules.values()]
        coming = [due_ms for due_ms in times if due_ms is not None and due_ms > checked_ms]
        return min(SLEEP_MAX_S, (min(coming) - self._node.now_ms()) / 1000) if coming else None


async def _attempt(step: Awaitable[None], name: str) -> bool:
    """One schedule's problem must not stop the others."""
    try:
        async with asyncio.timeout(STEP_S):
            await step
    except (IdunnoError, TimeoutError) as error:
        log.info("a schedule could not be checked", extra={"schedule": name, "error": str(error) or "timeout"})
        return False
    return True
