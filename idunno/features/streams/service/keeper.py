# Claims streams for this node, runs those that it has, and hands over those that it cannot run.
#
# Rule 1: a lease begins before the linearizable read that confirms the claim. A node that cannot
#         read does nothing, and its processes stop working when their leases end.
# Rule 2: a stream has one process on a node at most, and is handed over only once that has ended.
# Rule 3: a node that has no stream and sees none unclaimed sleeps until a record or the roster
#         changes.
from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.state_machine.schema.records import NodeRecord, may_work
from idunno.features.streams.api import LEASE_S, Assignment, Progress
from idunno.features.streams.core.specs import connectors_of
from idunno.features.streams.service import reports, turns
from idunno.features.streams.service.processes import Processes
from idunno.features.streams.service.records import Records, Stream
from idunno.features.streams.service.run import Run
from idunno.node.system.context import NodeContext

log = logging.getLogger("idunno.node")

CONFIRM_S: Final = 2.0
"""The interval between confirmations, and between looks at a stream that this node cannot take:
pauses expire and extras are installed without an event."""
CHECK_S: Final = 5.0
"""The timeout for one check, so that another one fits into the lease."""
DRAIN_S: Final = 2.0
"""The time for the last batches, within one step of a node's stop."""
TURN_S: Final = 0.5
TURNS_MAX: Final = 6


class Keeper:
    """Claims streams for this node, and keeps them running."""

    def __init__(self, node: NodeContext, records: Records, processes: Processes) -> None:
        self._node, self._records, self._processes = node, records, processes
        self._runs: dict[str, Run] = {}  # also ended ones, while this node has the claim
        self._seen: dict[str, int] = {}  # the versions of their settings
        self._successors: dict[str, NodeRecord] = {}  # of the streams that fail here
        self._unclaimed_since_s: dict[str, float] = {}
        self._asked_s = -turns.PATIENCE_S  # when this node last found no successor
        self._changed, self._checked = asyncio.Event(), asyncio.Event()
        self._watching, self._running = Tasks(), Tasks()

    def start(self) -> None:
        self._watching.begin(self._watch(), "streams")

    async def drain(self) -> None:
        """Let the processes finish their batches. Others take over when this node has stopped."""
        await self._watching.end()
        for run in self._runs.values():
            run.close()
        with suppress(TimeoutError):  # the next node repeats these batches
            await asyncio.wait_for(self._running.ended(), DRAIN_S)
        await self._running.end()

    async def stop(self) -> None:
        await self._watching.end()
        await self._running.end()

    def wake(self) -> None:
        self._changed.set()

    def progress(self) -> dict[str, tuple[int, Progress]]:
        """For reports.Report."""
        return {
            name: (self._seen.get(name, 0), reports.counts_of(run.progress) if run.is_closed else run.progress)
            for name, run in self._runs.items()
        }

    async def wait_stopped(self, name: str) -> None:
        """Wait for a check that begins after this call, and for the end of the process if that
        check has closed it."""
        self.wake()
        await self._checked.wait()
        if (run := self._runs.get(name)) is not None and run.is_closed:
            await run.has_ended.wait()

    async def _watch(self) -> None:
        checked: list[asyncio.Event] = []
        while True:
            self._changed.clear()
            checked, self._checked = [*checked[-1:], self._checked], asyncio.Event()
            try:
                async with asyncio.timeout(CHECK_S):
                    wait_s = await self._check()
                while checked:
                    checked.pop().set()
            except (IdunnoError, TimeoutError) as error:
                log.info("streams could not be checked", extra={"error": str(error) or "timeout"})
                wait_s = TURN_S if isinstance(error, TimeoutError) else CONFIRM_S
            await is_set_within(self._changed, wait_s)

    async def _check(self) -> float | None:
        """Returns the time until the next check; None: only after a change."""
        until_s = self._processes.now_s() + LEASE_S
        if self._runs or self._records.names():
            await self._node.cluster.read(CHECK_S)
        streams = await self._records.all()
        mine = {one.name: one for one in streams if self._is_mine(one)}
        self._seen = {name: one.settings.version for name, one in mine.items()}
        for name, run in list(self._runs.items()):
            if name not in mine or mine[name].claim.attempt != run.assignment.attempt:
                run.close()
                if run.has_ended.is_set():
                    del self._runs[name]
        self._successors = {name: node for name, node in self._successors.items() if name in mine}
        me = self._node.machine.roster.find(self._node.id)
        is_working = me is not None and may_work(me, self._node.now_ms())
        leaving = [one for one in mine.values() if not is_working or one.name in self._successors]
        for one in mine.values():
            if not one.is_paused and one not in leaving:
                self._confirm(one, until_s)
            elif one.name in self._runs:
                self._runs[one.name].close()
        for one in leaving:
            await self._hand_over(one)
        await self._find_successors(list(mine.values()))
        waits_s = await self._claim(streams)
        if any(not run.is_closed for run in self._runs.values()):
            waits_s.append(CONFIRM_S)
        return min(waits_s, default=None)

    def _is_mine(self, stream: Stream) -> bool:
        claim = stream.claim
        is_held = turns.holder_of(claim, self._node.machine.roster) is not None
        return is_held and (claim.node, claim.boot) == (self._node.id, self._node.boot)

    def _confirm(self, stream: Stream, until_s: float) -> None:
        settings, run = stream.settings, self._runs.get(stream.name)
        assignment = Assignment(
            spec=settings.spec, attempt=stream.claim.attempt, owners=settings.owners, until_s=until_s
        )
        if run is not None and not run.has_ended.is_set():
            run.renew(assignment)
            return
        log.info("stream began", extra={"stream": stream.name, "attempt": assignment.attempt})
        self._runs[stream.name] = run = Run(self._processes, assignment, run.progress if run else Progress())
        self._running.begin(run.keep_running(), f"stream {stream.name}").add_done_callback(lambda _: self.wake())

    async def _claim(self, streams: list[Stream]) -> list[float]:
        """Take the unclaimed streams for which it is this node's turn. Returns when to look at the
        others again."""
        now_s, waits_s = self._processes.now_s(), []
        unclaimed = list(turns.unclaimed(streams, self._node.machine.roster, self._node.now_ms()))
        self._unclaimed_since_s = {one.name: self._unclaimed_since_s.get(one.name, now_s) for one, _ in unclaimed}
        for one, order in unclaimed:
            if self._node.id not in order or not connectors_of(one.settings.spec) <= self._processes.connectors():
                waits_s.append(CONFIRM_S)
                continue
            turn_s = self._unclaimed_since_s[one.name] + min(order.index(self._node.id), TURNS_MAX) * TURN_S
            if now_s < turn_s:
                waits_s.append(turn_s - now_s)
            else:
                await self._give(one, self._node.id, self._node.boot, one.claim.failures)
        return waits_s

    async def _find_successors(self, mine: list[Stream]) -> None:
        """For the streams that have failed here for too long."""
        roster, now_s = self._node.machine.roster, self._processes.now_s()
        failing = [
            one
            for one in mine
            if (run := self._runs.get(one.name)) is not None
            and not run.is_closed
            and run.failing_s >= turns.patience_s(one.claim, roster)
        ]
        if not failing or now_s < self._asked_s + turns.PATIENCE_S:
            return
        nodes = turns.working(roster, self._node.now_ms())
        heard = await reports.ask(self._node.peers, [node.node for node in nodes])
        for one in failing:
            if (successor := turns.next_after(self._node.id, reports.able(one.settings.spec, nodes, heard))) is None:
                self._asked_s = now_s
            else:
                self._successors[one.name] = successor
                self._runs[one.name].close()

    async def _hand_over(self, stream: Stream) -> None:
        run, successor = self._runs.get(stream.name), self._successors.get(stream.name)
        if run is not None and not run.has_ended.is_set():
            return
        if successor is None:
            with suppress(Conflict):  # another node has taken it
                await self._records.put_claim(stream.name, replace(stream.claim, node=None))
        else:
            earlier = 0 if run is not None and run.has_worked else stream.claim.failures
            await self._give(stream, successor.node, successor.boot, earlier + 1)

    async def _give(self, stream: Stream, node: NodeId, boot: int, failures: int) -> None:
        old, machine = stream.claim, self._node.machine
        takeovers = old.takeovers + (old.attempt > 0)
        claim = replace(old, node=node, boot=boot, attempt=machine.index, takeovers=takeovers, failures=failures)
        with suppress(Conflict):  # another node was faster
            await self._records.put_claim(stream.name, claim)
            log.info("stream claimed", extra={"stream": stream.name, "member": machine.roster.name(node)})
