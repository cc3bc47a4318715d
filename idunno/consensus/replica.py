# The asyncio shell around the Raft core, which runs while the log is open. It connects the core to
# the log, the timer, the other nodes and the callers.
#
# Rule 1: outputs are carried out in order. An event that one of them causes waits for its turn.
# Rule 2: four files hold the rest. flush_loop.py sends promises only when they are durable,
#         apply_loop.py applies committed entries, proposals.py knows which caller waits for what,
#         and participation.py knows what keeps a node from taking part.
from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from idunno.base.disk import Disk
from idunno.base.errors import DiskFailed, IdunnoError
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import Tasks
from idunno.consensus.apply_loop import Applying
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.events import (
    Committed,
    Input,
    InstallAnswered,
    Output,
    Persist,
    ReadFailed,
    ReadReady,
    RoleChanged,
    Send,
    SendEntries,
    SendSnapshot,
    TakeInstall,
    Tick,
    Transfer,
)
from idunno.consensus.core.messages import RaftMessage
from idunno.consensus.core.raft import Raft
from idunno.consensus.entry_sender import Feeder
from idunno.consensus.flush_loop import Durability
from idunno.consensus.participation import Health
from idunno.consensus.proposals import Callers
from idunno.consensus.snapshots import Loaded, Snapshots, StateMachine
from idunno.consensus.storage.log import Log

log = logging.getLogger("idunno.consensus")

STOP_FLUSH_S: Final = 5.0
"""How long `stop` waits for the last flush. The node has 10 s to exit."""
SPACE_LOOK_S: Final = 5.0
"""The pause between looks for space that has come back, and for a disk that is nearly full."""


class Replica:
    """`core` has what `log` and the snapshot that was `loaded` hold. `on_role`, `on_leader`,
    `send`, `apply` and `cpu_s`: see RaftDriver."""

    def __init__(
        self,
        core: Raft,
        log: Log,
        loaded: Loaded | None,
        health: Health,
        config: RaftConfig,
        disk: Disk,
        *,
        send: Callable[[NodeId, RaftMessage], None],
        apply: Callable[[Index, bytes], Any],
        machine: StateMachine | None,
        copies_needed: int,
        on_role: list[Callable[[bool, Term], None]],
        on_leader: list[Callable[[NodeId | None, Term], None]],
        cpu_s: Callable[[], float],
    ) -> None:
        self.core, self.log = core, log
        self.running = False
        self.role_changed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._health, self._config, self._send = health, config, send
        self._on_role, self._on_leader = on_role, on_leader
        self._busy = self._announced = self._ordered = False
        self._inbox: deque[Input] = deque()
        self._tasks = Tasks(self._task_failed)
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0
        self._persister: asyncio.Task[None] | None = None
        applied = loaded.head.index if loaded is not None else Index(0)
        self.callers = Callers(core, config, health, self.step, self._hurry, copies_needed, applied)
        self.durability = Durability(log, core.terms, health, send=send, step=self.step)
        self.applying = Applying(
            apply,
            core,
            log,
            health,
            applied,
            slice_s=config.apply_slice_ms / 1000,
            wait_s=config.apply_wait_ms / 1000,
            done=self.callers.was_applied,
            settled=self._slice_applied,
            room=machine.room if machine is not None else None,
            cpu_s=cpu_s,
        )
        self.snapshots = (
            Snapshots(
                machine,
                disk,
                config,
                core,
                log,
                loaded,
                send=send,
                step=self.step,
                forget=self.durability.forget,
                spawn=self._tasks.begin,
                spent_s=lambda: self.applying.spent_s,
            )
            if machine is not None
            else None
        )
        self._feeder = Feeder(core, log, send, self._tasks.begin)

    # -- life --------------------------------------------------------------------------------------

    async def start(self, unproved: str) -> None:
        """Begin to take part. `unproved`: why not yet; "" if nothing speaks against it."""
        if self.snapshots is not None:
            await self.log.keep_reserve()
            await self.snapshots.keep_room()
            self._tasks.begin(self._watch_space(self.snapshots), "raft space")
        self.running = True
        if unproved:
            self._health.unproved(unproved)
        self._persister = self._tasks.begin(self.durability.run(), "raft persist")
        self._tasks.begin(self.durability.watch(), "raft disk watch")
        self._tasks.begin(self.applying.run(), "raft apply")
        self._arm()

    async def hand_over(self) -> None:
        """Give the leadership away, if it has it. It waits for at most an election timeout."""
        if self.running and self.core.is_leader:
            self.step(Transfer())
            try:
                async with asyncio.timeout(self._config.election_timeout_ms / 1000):
                    while self.core.is_leader and len(self.core.voters) > 1:
                        self.role_changed.clear()
                        await self.role_changed.wait()
            except TimeoutError:
                log.warning("leadership not handed over", extra={"term": self.core.term})

    async def stop(self, transfer: bool) -> None:
        """Stop. With `transfer`, hand the leadership over first."""
        if not self.running:
            return
        if transfer:
            await self.hand_over()
        self.running = False
        if self._timer is not None:
            self._timer.cancel()
        self.callers.close()
        self.durability.end()
        assert self._persister is not None
        # A flush is not cut off while a thread writes.
        await asyncio.wait({self._persister}, timeout=STOP_FLUSH_S)
        await self._tasks.end()
        try:
            await self.log.close()
        except DiskFailed as error:
            # The log is then as it would be after a crash: nothing is lost.
            log.warning("log not closed cleanly", extra={"problem": str(error)})

    def _task_failed(self, name: str, error: BaseException) -> None:
        # The text of an IdunnoError says what is the matter, and what to do.
        self._health.broken(str(error) if isinstance(error, IdunnoError) else f"{name} failed: {error!r}", error)
        self.callers.fail_awaited()

    # -- the core and its outputs ------------------------------------------------------------------

    def step(self, event: Input) -> None:
        """Hand an event to the core and carry out its outputs. An event that this causes waits for
        its turn."""
        self._inbox.append(event)
        if self._busy:
            return
        self._busy = True
        try:
            while self._inbox:
                for output in self.core.handle(self._inbox.popleft(), int(self._loop.time() * 1000)):
                    self._carry_out(output)
        finally:
            self._busy = False
            self._arm()
            if self._ordered:
                self._begin()
        self._settle()

    def _begin(self) -> None:
        """Start what was ordered, and first what most wait for: all wait for a follower's promise,
        and few for what it applies."""
        self._ordered = False
        writing, committed = self.durability.begin(), self.applying.index < self.core.commit
        if not committed:
            return
        if writing:
            self._loop.call_soon(self._committed)
        else:
            self._committed()

    def _hurry(self) -> None:
        """A caller waits for an entry to be applied."""
        if self.running:
            self.applying.committed(awaited=True)

    def _committed(self) -> None:
        self.applying.committed(awaited=self.core.is_leader or self.callers.awaits)

    def _carry_out(self, output: Output) -> None:
        match output:
            case SendEntries():
                self._feeder.send(output)
            case Send():
                self._send(output.to, output.message)
            case Committed():
                self._ordered = True
            case Persist():
                if output.reset is not None:
                    self._reset(output.reset)
                self.durability.persist(output)
                self._ordered = True
            case SendSnapshot(to, term):
                if self.snapshots is not None:
                    self.snapshots.send(to, term)
            case TakeInstall():
                if self.snapshots is not None:
                    self.snapshots.take_in(output)
            case InstallAnswered(sender, message):
                if self.snapshots is not None:
                    self.snapshots.answered(sender, message)
            case ReadReady(reads, index):
                self.callers.read_ready(reads, index)
            case ReadFailed(reads):
                self.callers.read_failed(reads)
            case RoleChanged(role, term, leader):
                log.info("consensus role", extra={"role": role.value, "term": term, "leader": leader})
                self.role_changed.set()
                for callback in self._on_leader:
                    self._loop.call_soon(callback, leader, term)
                if not self.core.is_leader:
                    self._lost_leadership()

    def _reset(self, index: Index) -> None:
        """A snapshot has replaced this node's log and state machine."""
        assert self.snapshots is not None
        assert self.snapshots.incoming is not None
        self.log.reset(index)
        self.snapshots.incoming.install()
        self.applying.reset(index)
        self.callers.applied_index = index
        self.callers.applied_more()

    async def _watch_space(self, snapshots: Snapshots) -> None:
        """While the disk is full nothing is proposed, so no snapshot becomes due. Look for freed
        space here instead."""
        while True:
            await asyncio.sleep(SPACE_LOOK_S)
            await self.log.keep_reserve()
            await snapshots.keep_room()
            if await snapshots.look_for_space():
                snapshots.consider(self.applying.index)

    def _arm(self) -> None:
        """Keep one timer, and move it only when it must fire earlier. A heartbeat that puts off an
        election then costs nothing here."""
        deadline = self.core.deadline_ms()
        if self._timer is not None:
            if self._timer_ms <= deadline:
                return
            self._timer.cancel()
        self._timer_ms = deadline
        self._timer = self._loop.call_at(deadline / 1000, self._tick) if self.running else None

    def _tick(self) -> None:
        self._timer = None
        if self.running:
            self.step(Tick())

    # -- applied, and acknowledged -----------------------------------------------------------------

    def _slice_applied(self) -> None:
        self.callers.applied_more()
        self._settle()
        if self.snapshots is not None:
            self.snapshots.consider(self.applying.index)

    def _settle(self) -> None:
        self.callers.settle()
        if not self._announced and self.core.is_leader and self.applying.index >= self.core.term_start:
            self._announced = True
            self._tell_role(True)

    def _lost_leadership(self) -> None:
        self.callers.lose("the leadership was lost")
        if self._announced:
            self._announced = False
            self._tell_role(False)

    def _tell_role(self, is_leader: bool) -> None:
        for callback in self._on_role:
            # They run in order, and an error in one of them does not reach this code.
            self._loop.call_soon(callback, is_leader, self.core.term)
