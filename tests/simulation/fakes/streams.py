# Processes of streams that only report, and keep a record of their leases.
from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from idunno.features.streams.api import Assignment, Progress

REPORT_S = 1.0
LAST_BATCH_S = 0.5


@dataclass
class SimProcesses:
    """Those of one machine."""

    installed: set[str] = field(default_factory=lambda: {"redis"})
    fault: str = ""  # broker | crash | hang
    started: list[SimProcess] = field(default_factory=list)

    def now_s(self) -> float:
        return asyncio.get_running_loop().time()

    def connectors(self) -> set[str]:
        return self.installed

    async def spawn(self) -> SimProcess:
        self.started.append(SimProcess(self))
        return self.started[-1]


class SimProcess:
    def __init__(self, machine: SimProcesses) -> None:
        self._machine, self.loop = machine, asyncio.get_running_loop()
        self.assignment: Assignment | None = None
        self.has_ended = False
        self._closed, self._reports = False, 0

    @property
    def has_lease(self) -> bool:
        return not self.has_ended and self.assignment is not None and self.loop.time() < self.assignment.until_s

    def tell(self, assignment: Assignment) -> None:
        self.assignment = assignment

    async def report(self) -> Progress | None:
        await asyncio.sleep(LAST_BATCH_S if self._closed else REPORT_S)
        while self._machine.fault == "hang":  # noqa: ASYNC110
            await asyncio.sleep(REPORT_S)
        self._reports += 1
        if self._closed or (self._machine.fault == "crash" and self._reports > 1):
            return None
        if self._machine.fault == "broker":
            return Progress(problem="the broker does not respond", is_local=True)
        return Progress(succeeded=self._reports, lag=7)

    def close(self) -> None:
        self._closed = True

    async def kill(self) -> str:
        self.has_ended = True
        return "exit status 1"
