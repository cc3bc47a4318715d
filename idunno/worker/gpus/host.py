"""Hosts a version whose containers run on reserved GPUs (decision 107).

Rule 1: It has exactly one process for each slot of its assignment, whatever the load. Nothing
        evicts them.
Rule 2: A process starts only when the earlier users of its cards have ended.
Rule 3: A card has no room for a replacement beside the old process. So that one stops first, when
        the scheduler gives its slot the turn.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import Any, Final

from idunno.base.errors import IdunnoError, NotReady
from idunno.base.text import one_line
from idunno.models.hosted.devices import Cards, Slot
from idunno.scheduler.core.common.messages import Assignment, ReplicaReport
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.recovery import BACKOFF_MAX_S, backoff_s
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 0.5
TURN_S: Final = 4 * 3_600.0
"""How long a restart waits for its turn: sixteen replicas of 15 minutes."""
ERROR_CHARS_MAX: Final = 1_000


@dataclass(slots=True)
class _Replica:
    """A slot, and what this worker does in it."""

    slot: Slot
    is_assigned: bool = True
    task: asyncio.Task[None] | None = None  # that starts or ends a process beside the others
    wants_restart: bool = False
    error: str = ""
    start_after_ms: int = 0


class GpuHost(ModelHost):
    """The host of a version's replicas on this worker's GPUs. Its first process is set up and
    restarted as that of any model. `_keep` adds the others."""

    def __init__(self, assignment: Assignment, *arguments: Any, **options: Any) -> None:
        super().__init__(assignment, *arguments, **options)
        self._replicas = {slot.number: _Replica(slot) for slot in assignment.slots}
        self._reported: list[ReplicaReport] = []

    def start(self) -> None:
        super().start()
        self._tasks.begin(self._keep(), "keep replicas")

    def update(self, assignment: Assignment) -> None:
        super().update(assignment)
        for replica in self._replicas.values():
            replica.is_assigned = False
        for slot in assignment.slots:
            replica = self._replicas.setdefault(slot.number, _Replica(slot))
            replica.slot, replica.is_assigned = slot, True

    def reports(self) -> list[ReplicaReport]:
        for replica in filter(self._is_ready, self._replicas.values()):
            replica.error = ""
        return [
            ReplicaReport(*self.key, number, self._is_ready(one), one.error, one.wants_restart)
            for number, one in self._replicas.items()
        ]

    @property
    def has_one_process(self) -> bool:
        return self.processes_max == 1

    @property
    def processes_max(self) -> int:
        return max(1, sum(map(self._is_ready, self._replicas.values())))

    def grow(self, count: int) -> None:
        """Only the scheduler adds replicas."""

    def shed_process(self, reason: Reason) -> bool:
        return False

    def on_stopping(self, process: Process, reason: Reason) -> None:
        super().on_stopping(process, reason)
        if process.has_served and process.slot in self._replicas:
            self._replicas[process.slot].start_after_ms = self._loader.now_ms() + int(
                backoff_s(self.version.crashes) * 1000
            )

    # -- slots -------------------------------------------------------------------------------------

    async def _keep(self) -> None:
        while True:
            for number, replica in list(self._replicas.items()):
                if not replica.is_assigned:
                    self._vacate(number, replica)
                elif self._may_start(replica):
                    replica.task = self._tasks.begin(self._start_in(replica), "start a replica")
            if (reports := self.reports()) != self._reported:
                self._reported = reports
                self._on_change(self)
            await asyncio.sleep(CHECK_S)

    def _process_in(self, replica: _Replica) -> Process | None:
        return next((one for one in self.processes.active if one.slot == replica.slot.number), None)

    def _is_ready(self, replica: _Replica) -> bool:
        process = self._process_in(replica)
        return self.state == "ready" and process is not None and process.state == "serving" and process.is_alive

    def _may_start(self, replica: _Replica) -> bool:
        is_due = self._loader.now_ms() >= replica.start_after_ms
        return self.state == "ready" and is_due and self._process_in(replica) is None and _is_done(replica.task)

    def _vacate(self, number: int, replica: _Replica) -> None:
        """One step towards giving up a slot."""
        process = self._process_in(replica)
        if replica.task is not None and not replica.task.done():
            if (process is None or process.state != "serving") and not replica.task.cancelling():
                replica.task.cancel()  # its cards may be another deployment's by now
        elif process is None:
            del self._replicas[number]
        elif process.state == "serving":
            replica.task = self._tasks.begin(self.loads.end_after_task(process, reasons.CARDS), "end a replica")

    async def _start_in(self, replica: _Replica) -> None:
        try:
            process = await self._loader.reserve(self.key)
            if self.state != "ready" or self._process_in(replica) is not None:
                self.processes.retire(process, reasons.NOT_STARTED)
                return
            process.slot = replica.slot.number
            await self.loads.load_extra(process)
        except IdunnoError as error:
            log.warning("replica not started", extra={"model": self.key[0], "error": str(error)})
            replica.error = one_line(without_lines(str(error)), characters_max=ERROR_CHARS_MAX)
            replica.start_after_ms = self._loader.now_ms() + int(BACKOFF_MAX_S * 1000)

    async def _claim_cards(self, process: Process) -> Cards:
        replica = self._replicas.get(process.slot) if process.slot is not None else self._vacant()
        if replica is None or not replica.is_assigned:
            raise NotReady(f"model {self.key[0]} has no GPU reserved here for another process")
        process.slot, share = replica.slot.number, self.assignment.needs.gpu_memory
        return await self._loader.claim_cards(self.key, replica.slot.cards, share, process.claims)

    def _vacant(self) -> _Replica | None:
        vacant = [one for one in self._replicas.values() if one.is_assigned and self._process_in(one) is None]
        return min(vacant, key=lambda one: (not one.wants_restart, bool(one.error), one.slot.number), default=None)

    # -- replacing ---------------------------------------------------------------------------------

    async def _replace(self, old: Process, reason: Reason) -> None:
        if old.state == "stopping" or old.slot not in self._replicas:
            return
        replica = self._replicas[old.slot]
        replica.wants_restart = True
        try:
            end_ms = self._loader.now_ms() + TURN_S * 1000
            while old.is_alive and not (replica.slot.may_restart or self.restarts.is_forbidden(old)):
                if self._loader.now_ms() > end_ms:
                    raise NotReady(f"other replicas have been starting for {TURN_S:g} s: see `idunno models`")
                await asyncio.sleep(CHECK_S)
            if replica.is_assigned:
                await super()._replace(old, reason)
            else:
                await self.loads.end_after_task(old, reasons.CARDS)
        finally:
            replica.wants_restart = False


def _is_done(task: asyncio.Task[None] | None) -> bool:
    return task is None or task.done()
