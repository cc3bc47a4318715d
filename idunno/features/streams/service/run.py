# Keeps the process of one stream running on this node, while its assignment stays the same.
from __future__ import annotations

import asyncio
import logging
from typing import Final

from msgspec.structs import replace

from idunno.base.os_errors import reason
from idunno.base.tasks import is_set_within
from idunno.base.text import one_line
from idunno.features.streams.api import STOP_S, Assignment, Progress
from idunno.features.streams.service.processes import Process, Processes
from idunno.features.streams.service.reports import counts_of

log = logging.getLogger("idunno.node")

SILENT_S: Final = 60.0
"""A process that reports nothing for this long hangs."""
AGAIN_S: Final = (0.5, 1.0, 2.0, 5.0, 10.0)
"""The delays before a process that keeps exiting is started again."""
CALM_S: Final = 30.0
"""Faults that are less than this apart count as one that lasts."""


class Run:
    """`before`: the counts to go on from."""

    def __init__(self, processes: Processes, assignment: Assignment, before: Progress) -> None:
        self._processes, self.assignment = processes, assignment
        self.progress = counts_of(before)
        self.has_ended = asyncio.Event()
        self._closed = asyncio.Event()
        self._process: Process | None = None
        self._limit: asyncio.Timeout | None = None
        self._began_s = self._first_fault_s = self._last_fault_s = processes.now_s()

    @property
    def is_closed(self) -> bool:
        return self._closed.is_set()

    @property
    def failing_s(self) -> float:
        """For how long it has had faults that another node may not have."""
        is_over = self._processes.now_s() - self._last_fault_s > CALM_S
        return 0.0 if is_over else self._last_fault_s - self._first_fault_s

    @property
    def has_worked(self) -> bool:
        """Whether there was a time without faults before the present ones."""
        return self._first_fault_s > self._began_s

    def renew(self, assignment: Assignment) -> None:
        """Extend the lease. Any other change closes the run."""
        if replace(assignment, until_s=self.assignment.until_s) != self.assignment:
            self.close()
        if not self.is_closed:
            self.assignment = assignment
            if self._process is not None:
                self._process.tell(assignment)

    def close(self) -> None:
        """The process finishes its batch, or is killed after STOP_S."""
        if not self.is_closed:
            self._closed.set()
            if self._process is not None:
                self._process.close()
                self._allow(STOP_S)

    async def keep_running(self) -> None:
        """Until it is closed. If this is cancelled, the process is killed."""
        exits = 0
        try:
            while not self.is_closed:
                began_s = self._processes.now_s()
                why = await self._run_once()
                if self._closed.is_set():
                    break
                log.warning("stream's process ended", extra={"stream": self.assignment.spec.name, "why": why})
                self._note(replace(self.progress, lag=None, problem=self.progress.problem or why, is_local=True))
                exits = 0 if self._processes.now_s() - began_s > CALM_S else min(exits + 1, len(AGAIN_S) - 1)
                await is_set_within(self._closed, AGAIN_S[exits])
        finally:
            self._closed.set()
            self.has_ended.set()

    async def _run_once(self) -> str:
        """Returns why the process has ended."""
        try:
            process = await self._processes.spawn()
        except OSError as error:
            return f"its process cannot be started: {reason(error)}"
        try:
            if not self.is_closed:
                await self._follow(process)
        except TimeoutError:
            self._last_fault_s = self._processes.now_s()  # the whole silence was a fault
            return f"its process was silent for {SILENT_S:g} s, and is restarted"
        finally:
            self._process = self._limit = None
            how = await process.kill()
        return f"its process ended with {how}, and is restarted"

    async def _follow(self, process: Process) -> None:
        """Raises TimeoutError."""
        before = self.progress
        async with asyncio.timeout(SILENT_S) as self._limit:
            self._process = process
            process.tell(self.assignment)
            while (report := await process.report()) is not None:
                succeeded, failed = before.succeeded + report.succeeded, before.failed + report.failed
                self._note(replace(report, succeeded=succeeded, failed=failed, problem=one_line(report.problem)))
                if not self.is_closed:
                    self._allow(SILENT_S)

    def _allow(self, seconds: float) -> None:
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(asyncio.get_running_loop().time() + seconds)

    def _note(self, progress: Progress) -> None:
        fields = {"stream": self.assignment.spec.name}
        if progress.warning:
            log.warning("stream's broker warns", extra={**fields, "why": one_line(progress.warning)})
        if progress.problem and not self.progress.problem:
            log.warning("stream waits", extra={**fields, "why": progress.problem})
        elif self.progress.problem and not progress.problem:
            log.info("stream continues", extra=fields)
        if progress.draining and not self.progress.draining:
            log.warning("stream writes only dead letters", extra={**fields, "why": progress.draining})
        self.progress = replace(progress, warning="")
        if progress.is_local:
            now_s = self._processes.now_s()
            if now_s - self._last_fault_s > CALM_S:
                self._first_fault_s = now_s
            self._last_fault_s = now_s
