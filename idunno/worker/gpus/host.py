"""Hosts a version whose containers run on reserved GPUs (decision 107).

Rule 1: It has exactly one process for each slot of its assignment, whatever the load. Nothing
        evicts them.
Rule 2: A process starts only when the earlier users of its cards have ended.
Rule 3: A card has no room for a replacement beside the old process. So that one stops first, when
        the scheduler gives its slot the turn.
Rule 4: A load may take minutes, so the process that has replayed recent rows goes on to serve.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Final

from idunno.base.errors import IdunnoError, NotReady
from idunno.base.text import one_line
from idunno.models.hosted.devices import NO_CARDS, Cards, Slot
from idunno.scheduler.core.common.messages import Assignment, ReplicaReport
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.hosting.host import BACKOFF_FIRST_S, BACKOFF_MAX_S, ModelHost
from idunno.worker.hosting.model_processes import release_at_exit
from idunno.worker.hosting.replays import PendingReplay
from idunno.worker.hosting.runner import Runner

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
    is_occupied: bool = False  # from before a load until its process is forgotten
    runner: Runner | None = None  # once it has loaded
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

    @property
    def is_loading(self) -> bool:
        return any(one.is_occupied and one.runner is None for one in self._replicas.values())

    def grow(self, count: int) -> None:
        """Only the scheduler adds replicas."""

    async def end_idle_process(self) -> bool:
        return False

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

    def _is_ready(self, replica: _Replica) -> bool:
        runner = replica.runner
        return self.state == "ready" and runner is not None and runner.alive and not runner.is_stopping

    def _may_start(self, replica: _Replica) -> bool:
        is_due = self._loader.now_ms() >= replica.start_after_ms
        return self.state == "ready" and is_due and not replica.is_occupied and _is_done(replica.task)

    def _vacate(self, number: int, replica: _Replica) -> None:
        """One step towards giving up a slot."""
        if replica.runner is not None:
            if _is_done(replica.task):
                replica.task = self._tasks.begin(self._replacer.retire(replica.runner), "end a replica")
        elif replica.task is not None and not replica.task.done():
            if not replica.task.cancelling():
                replica.task.cancel()  # its cards may be another deployment's by now
        elif not replica.is_occupied:
            del self._replicas[number]

    async def _start_in(self, replica: _Replica) -> None:
        try:
            await self._loader.reserve(self.key)
            if self.state != "ready" or replica.is_occupied:
                self._loader.release_process(self.key)
                return
            try:
                runner = await self._load_in(replica)
            except BaseException:
                self._on_process_lost()
                raise
            await self.release(runner, done=False)
            self._loader.notify()
        except IdunnoError as error:
            log.warning("replica not started", extra={"model": self.key[0], "error": str(error)})
            replica.error = one_line(without_lines(str(error)), characters_max=ERROR_CHARS_MAX)
            replica.start_after_ms = self._loader.now_ms() + int(BACKOFF_MAX_S * 1000)

    async def _load(
        self, *, is_private: bool = False, replaces: Runner | None = None, cards: Cards = NO_CARDS
    ) -> Runner:
        vacant = [one for one in self._replicas.values() if one.is_assigned and not one.is_occupied]
        if not vacant:
            raise NotReady(f"model {self.key[0]} has no GPU reserved here for another process")
        replica = min(vacant, key=lambda one: (not one.wants_restart, bool(one.error), one.slot.number))
        return await self._load_in(replica, is_private=is_private)

    async def _load_in(self, replica: _Replica, *, is_private: bool = False) -> Runner:
        replica.is_occupied = True
        self._load_began_ms = self._loader.now_ms()
        try:
            with ExitStack() as claim:
                cards = await self._loader.claim_cards(
                    self.key, replica.slot.cards, self.assignment.needs.gpu_memory, claim
                )
                runner = await super()._load(is_private=is_private, cards=cards)
                release_at_exit(runner, claim.pop_all())
        except BaseException:
            replica.is_occupied = False
            raise
        replica.runner, replica.error = runner, ""
        return runner

    def _forget(self, runner: Runner) -> None:
        super()._forget(runner)
        for replica in self._replicas.values():
            if replica.runner is runner:
                replica.runner, replica.is_occupied = None, False
                backoff_s = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(self._crashes, 16))
                replica.start_after_ms = self._loader.now_ms() + int(backoff_s * 1000)

    # -- replacing and replaying -------------------------------------------------------------------

    async def _replace(self, old: Runner) -> None:
        replica = next((one for one in self._replicas.values() if one.runner is old), None)
        if replica is None:  # it has exited
            return
        replica.wants_restart = True
        try:
            end_ms = self._loader.now_ms() + TURN_S * 1000
            while old.alive and not (replica.slot.may_restart or self.restarts.is_forbidden(old)):
                if self._loader.now_ms() > end_ms:
                    raise NotReady(f"other replicas have been starting for {TURN_S:g} s: see `idunno models`")
                await asyncio.sleep(CHECK_S)
            if replica.is_assigned:
                await super()._replace(old)
            else:
                await self._replacer.retire(old)
        finally:
            replica.wants_restart = False

    async def _load_after(self, replay: PendingReplay) -> Runner:
        runner = await self._load_first(is_private=True)
        await self._replay_on(runner, replay)
        if not runner.alive:
            await self._tasks.reapers.ended()
            return await self._load_first()
        runner.activate(self.processes.signatures.get(runner))
        return runner


def _is_done(task: asyncio.Task[None] | None) -> bool:
    return task is None or task.done()
