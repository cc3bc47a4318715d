# Carries out, while this node leads, what repair_plan.py decides.
#
# Rule 1: the object is made at the beginning of a term and closed at its end, and its knowledge and
#         orders end with it. The nodes themselves report the results of orders to the next leader.
# Rule 2: no copy is made before each present node has reported, or has had `report_wait_ms` to do
#         so. No copy is removed before each has reported.
# Rule 3: a copy is removed only after all copies that are to stay were read again under this term,
#         after the decision.
from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from idunno.base.errors import WHEN_FULL, Conflict, DeadlineExceeded, IdunnoError, NotFound
from idunno.base.ids import BlockId, NodeId
from idunno.base.tasks import Tasks, until_beat_s
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX, Block, NodeRecord
from idunno.sdfs.core.api import RepairResponse, StoreNode
from idunno.sdfs.core.block_map import Locator
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.messages import COPY, COPY_S, DROP, HAVE_BLOCK, Copy, CopyResponse, Drop, HaveBlock
from idunno.sdfs.core.placement import Candidate, unable
from idunno.sdfs.core.repair_plan import Copying, Nodes, RepairCore, Trimming
from idunno.wire.calls import Peers

log = logging.getLogger("idunno.sdfs")

TICK_S: Final = 0.5
"""Between looks when nothing happens, because waits end and limits are lifted."""
SLICE: Final = 200
"""Blocks judged before others may run: 1 ms with 10 nodes, 2 to 6 ms with 100."""
FULL_LOOK_S: Final = 600.0
"""Every block is judged again this often, whatever was or was not told about it..."""
FULL_LOOK_SHARE: Final = 0.05
"""... or less often, where it would take more than this share of the leader's time: 10 million
blocks take a minute or two."""
COPY_STALL_S: Final = 60.0
"""How long a node may say nothing of a copy: its pause and a slow disk take less."""
ORDER_S: Final = 30.0
SILENT_REPORTS: Final = 3
"""After so many times `report_s` without a report from a present node, its disk counts as silent,
and its copies do not count."""
LOST_TOLD_MAX: Final = 100
NAMES_SLICE: Final = 100
DRAIN_LOOK_S: Final = 0.5
DRAIN_SLICE: Final = 5_000
"""Blocks of a drained node looked up before others may run: about 2 ms."""
DRAIN_FIRST_S: Final = 1.0
"""Within this the node reports all that it has taken so far (inventory.py)."""
DRAINED_MS: Final = 600_000
"""A drained node that is still in the roster after this counts as a normal one again: its leaving
was given up."""
DRAIN_SAY_S: Final = 10.0
DRAIN_AWAY_S: Final = 60.0
"""If there are too few nodes at the beginning, the user hears it at once. Later, one may just be
restarting."""


class Repairing:
    def __init__(
        self,
        me: NodeId,
        coordinator: Coordination,
        peers: Peers,
        locator: Locator,
        *,
        config: SdfsConfig,
        is_small: Callable[[BlockId], bool],
    ) -> None:
        self._me, self._coordinator, self._peers, self._locator = me, coordinator, peers, locator
        self._config = config
        self.core = RepairCore(self._size_of, self._everything, locator.holders, config, is_small)
        self.draining: set[NodeId] = set()
        self._drains: dict[NodeId, int] = {}  # how many calls of `drain` wait for a node
        # Since when nothing on them lacks copies elsewhere.
        self._drained_ms: dict[NodeId, int] = {}
        self._counting: frozenset[NodeId] = frozenset()
        self._presence: dict[NodeId, str] = {}
        self._stopped_ms: dict[NodeId, int] = {}  # since when, by this loop's clock
        self._heard_ms: dict[NodeId, int] = {}  # when each reported last, or became present
        self._loop = asyncio.get_running_loop()
        self._began_ms = self._now_ms()
        self._look_at_all_s = self._loop.time() + FULL_LOOK_S
        self._wake = asyncio.Event()
        self._tasks = Tasks()
        self._tasks.begin(self._run(), "repair")
        self.core.touch_all()
        self._wake.set()

    def close(self) -> None:
        """The term is over. Nodes go on with the orders that they have."""
        self._tasks.cancel()

    async def closed(self) -> None:
        await self._tasks.ended()

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)

    def _size_of(self, block: BlockId) -> int:
        return self._coordinator.machine.references.size(block)

    def _everything(self) -> list[BlockId]:
        return list(self._coordinator.machine.references)

    # -- what changes ------------------------------------------------------------------------------

    def touch(self, blocks: Sequence[BlockId]) -> None:
        """See RepairCore.touch."""
        self.core.touch(blocks)
        self._wake.set()

    def heard(self, node: NodeId) -> None:
        """The node has reported."""
        self._heard_ms[node] = self._now_ms()

    def _silent_s(self, node: NodeId) -> int:
        """How long a present node has not reported if that is too long, otherwise 0."""
        silent_ms = self._now_ms() - self._heard_ms.get(node, self._now_ms())
        return silent_ms // 1000 if silent_ms > SILENT_REPORTS * self._config.report_s * 1000 else 0

    def _doubt_silent(self) -> None:
        for node in self.present():
            if self._locator.is_complete(node) and (silent_s := self._silent_s(node)):
                log.error("node does not report: its copies do not count", extra={"holder": node, "silent_s": silent_s})
                self.touch(self._locator.doubt(node))

    def made(self, blocks: Iterable[Block]) -> None:
        """A new version refers to these blocks. Reports about them are in progress, except for
        small contents, which no node reports."""
        references = self._coordinator.machine.references
        stored = [block.block for block in blocks if block.block in references]
        if stored:
            self.core.hold_back(stored, self._now_ms() + self._config.settle_ms)

    def roster_changed(self) -> None:
        roster = self._coordinator.machine.roster
        for node in self._locator.nodes():
            if roster.find(node) is None:
                self.touch(self._locator.forget(node))
                self.undrain(node)
        for record in roster.nodes():
            was = self._presence.get(record.node)
            if record.presence != "present" and was != record.presence:
                self.touch(self._locator.doubt(record.node))
                self._heard_ms.pop(record.node, None)
            if record.presence == "present" and was != "present":
                self._heard_ms[record.node] = self._now_ms()  # from now on it has to report
            if record.presence == "stopped" and was != "stopped":
                # A new leader counts from when the state machine knew of it, as far as state
                # machine time has gone on since.
                age_ms = max(0, self._coordinator.machine.now_ms - record.since_ms) if was is None else 0
                self._stopped_ms[record.node] = self._now_ms() - age_ms
            if record.presence != "stopped":
                self._stopped_ms.pop(record.node, None)
        self._presence = {record.node: record.presence for record in roster.nodes()}
        # A node that was removed while it was stopped is not expected back.
        self._stopped_ms = {node: since_ms for node, since_ms in self._stopped_ms.items() if node in self._presence}
        self._wake.set()

    # -- what is known -----------------------------------------------------------------------------

    def candidates(self) -> list[Candidate]:
        locator = self._locator
        return [
            Candidate(
                n.node,
                n.name,
                n.zone,
                n.presence,
                locator.space(n.node),
                self._problem(n.node),
                locator.floor_bytes(n.node),
            )
            for n in self._roster()
        ]

    def _problem(self, node: NodeId) -> str:
        """Why the node must take no blocks, however much room it has; "" if it may."""
        if node in self.draining:
            return "it is leaving"
        if silent_s := self._silent_s(node):
            return f"it has not reported its blocks for {silent_s} s: its disk may be hung"
        return self._locator.problem(node)

    def _roster(self) -> list[NodeRecord]:
        return self._coordinator.machine.roster.nodes()

    def present(self) -> list[NodeId]:
        return [record.node for record in self._roster() if record.presence == "present"]

    @property
    def recovering(self) -> bool:
        return self._locator.recovering(self.present())

    def waited(self) -> list[NodeId]:
        """Stopped nodes that are expected back."""
        before_ms = self._now_ms() - self._config.stopped_wait_ms
        stopped = self._stopped_ms.items()
        return [node for node, since_ms in stopped if since_ms > before_ms and node not in self.draining]

    def _nodes(self) -> Nodes:
        waited = frozenset(self.waited())
        unheard = sum(self._locator.space(node) is None for node in waited)
        giving = frozenset(node for node in self.present() if self._locator.is_complete(node))
        return Nodes(tuple(self.candidates()), giving, waited, unheard, frozenset(self.draining))

    # -- working -----------------------------------------------------------------------------------

    async def _run(self) -> None:
        self.roster_changed()
        while True:
            try:
                async with asyncio.timeout(until_beat_s(TICK_S)):
                    await self._wake.wait()
            except TimeoutError:
                pass
            self._wake.clear()
            await self.look()

    async def look(self) -> None:
        """Judge what was touched, then order what can be done now."""
        for node, since_ms in list(self._drained_ms.items()):
            if since_ms < self._now_ms() - DRAINED_MS and node not in self._drains:
                self.undrain(node)
        self._doubt_silent()
        self._see_nodes()
        began_s = self._loop.time()
        if full := began_s > self._look_at_all_s:
            self.core.touch_all()
        elif self.core.is_at_rest:
            return
        more = True
        while more:
            more = self.core.judge(self._now_ms(), SLICE)
            await asyncio.sleep(0)
        if full:
            took_s = self._loop.time() - began_s
            self._look_at_all_s = began_s + max(FULL_LOOK_S, took_s / FULL_LOOK_SHARE)
        self._see_nodes()
        recovering = self.recovering
        if recovering and self._now_ms() - self._began_ms < self._config.report_wait_ms:
            return
        for copying in self.core.next_copies(self._now_ms()):
            self._tasks.begin(self._copy(copying), f"copy {copying.block[:16]}")
        if not recovering:
            for trimming in self.core.next_trims(self._now_ms()):
                self._tasks.begin(self._trim(trimming), f"trim {trimming.block[:16]}")

    def _see_nodes(self) -> None:
        nodes = self._nodes()
        came_or_went = sorted(nodes.counting ^ self._counting)
        self._counting = nodes.counting
        for node in came_or_went:
            self.core.touch(self._locator.held_by(node))
        self.core.set_nodes(nodes)

    async def _copy(self, order: Copying) -> None:
        extra: dict[str, Any] = {"block": order.block, "holder": order.target, "copies": order.copies}
        request = Copy(order.block, order.size, list(order.sources), self._locator.term)
        began_ms = self._now_ms()
        try:
            response = await self._order_copy(order.target, request)
        except IdunnoError as error:
            log.warning("copy not made", extra={**extra, "code": error.code, "error": str(error)})
            self.core.not_copied(order, self._now_ms(), blame_target=not isinstance(error, Conflict))
            self._wake.set()
            return
        for node in response.lacking:
            self._locator.lacks(order.block, node)
        if response.made:
            self._locator.stored(order.block, [order.target])
            self.core.copied(order, self._now_ms())
            took_ms = self._now_ms() - began_ms
            log.info("copy made", extra={**extra, "copies": order.copies + 1, "bytes": order.size, "ms": took_ms})
        else:
            log.warning("copy not made", extra={**extra, "code": "no-source", "error": response.why})
            self.core.not_copied(order, self._now_ms(), blame_target=False)
        self._wake.set()

    async def _order_copy(self, target: NodeId, request: Copy) -> CopyResponse:
        stream = self._peers.to(target).open(COPY, request, timeout_s=COPY_S)
        try:
            async with stream.stall_timeout(COPY_STALL_S) as stall, stream:
                while await stream.receive() is not None:
                    stall.restart()
                return await stream.response()
        except TimeoutError:
            raise DeadlineExceeded(f"node {target} made no progress for {COPY_STALL_S:.0f} s") from None

    async def _trim(self, order: Trimming) -> None:
        done = refused = False
        try:
            # A node may have gone meanwhile.
            done = await self._verified(order) and self._counting.issuperset(order.keep)
            if done:
                request = Drop(order.block, self._locator.term)
                await self._peers.to(order.drop).call(DROP, request, timeout_s=ORDER_S)
                self._locator.lacks(order.block, order.drop)
                log.info("surplus copy dropped", extra={"block": order.block, "holder": order.drop})
        except IdunnoError as error:
            done, refused = False, isinstance(error, Conflict)
            log.info("surplus copy kept", extra={"block": order.block, "holder": order.drop, "error": str(error)})
        self.core.trimmed(order, self._now_ms(), done=done, refused=refused)
        self._wake.set()

    async def _verified(self, order: Trimming) -> bool:
        """Whether each node that is to keep the block has read it again, under this term."""
        request = HaveBlock(order.block, "", self._locator.term)
        responses = await asyncio.gather(
            *(self._peers.to(node).call(HAVE_BLOCK, request, timeout_s=ORDER_S) for node in order.keep)
        )
        for node, response in zip(order.keep, responses, strict=True):
            if not response.have:
                log.warning("copy is not what was reported", extra={"block": order.block, "holder": node})
                self._locator.lacks(order.block, node)
        return all(response.have for response in responses)

    # -- what is told ------------------------------------------------------------------------------

    async def response(self) -> RepairResponse:
        core, machine, locator = self.core, self._coordinator.machine, self._locator
        recovering, now_ms = self.recovering, self._now_ms()
        lost = [] if recovering else core.lost()
        nodes = []
        for candidate in self.candidates():
            node, space = candidate.node, candidate.space
            why = unable(candidate, self._config, BLOCK_BYTES_MAX) if candidate.presence == "present" else ""
            free = space.free_bytes if space is not None else 0
            nodes.append(
                StoreNode(candidate.name, candidate.presence, locator.count(node), free, locator.corrupt(node), why)
            )
        return RepairResponse(
            blocks=core.short,
            copies=core.missing,
            bytes=core.bytes_left,
            seconds=core.estimate_s(now_ms),
            running=core.running,
            surplus=core.surplus,
            recovering=recovering,
            lost=lost[:LOST_TOLD_MAX],
            lost_blocks=len(lost),
            lost_files=await self._files_of(frozenset(lost)),
            waiting_for=[machine.roster.name(node) for node in self.waited()],
            nodes=nodes,
            begins_s=core.begins_s(now_ms),
        )

    async def _files_of(self, blocks: frozenset[BlockId]) -> list[str]:
        """Names of the first files that refer to any of these blocks. This looks through all names,
        so it is only for losses, which should never happen."""
        found: list[str] = []
        after, more = "", bool(blocks)
        while more and len(found) < LOST_TOLD_MAX:
            namespace = (
                self._coordinator.machine.namespace
            )  # a snapshot may take its place while others have their turn
            names, more = namespace.names("", after, NAMES_SLICE, system=True)
            for name in names:
                if any(block.block in blocks for record in namespace.history(name) for block in record.blocks):
                    found.append(name)
            after = names[-1] if names else after
            await asyncio.sleep(0)
        return found[:LOST_TOLD_MAX]

    # -- draining ----------------------------------------------------------------------------------

    async def drain(self, node: NodeId) -> str:
        """See Leading.drain."""
        name = self._coordinator.machine.roster.node(node).name
        self.draining.add(node)
        self._drains[node] = self._drains.get(node, 0) + 1
        self._drained_ms.pop(node, None)
        # A long look may be in progress, which would still count the copies on this node.
        self._see_nodes()
        try:
            await asyncio.sleep(DRAIN_FIRST_S)
            said = await self._drained(node, name)
            self._drained_ms[node] = self._now_ms()
            return said
        finally:
            self._drains[node] -= 1
            if not self._drains[node]:
                del self._drains[node]
                if node not in self._drained_ms:
                    # All callers gave up, so the node counts as before.
                    self.undrain(node)

    def undrain(self, node: NodeId) -> None:
        self.draining.discard(node)
        self._drained_ms.pop(node, None)
        self.touch(self._locator.held_by(node))

    async def _drained(self, node: NodeId, name: str) -> str:
        self.touch(self._locator.held_by(node))
        said_s, able_s, judged = self._loop.time(), -math.inf, False
        while True:
            judged = judged or not self.core.unjudged  # until then all its blocks count as left
            look_s = self._loop.time()
            left, lost, size, held = await self._left_of(node)
            look_s = self._loop.time() - look_s
            if not left and (self._locator.has_told(node) or not self.core.unjudged):
                return f"each of its {held:,} blocks ({size:,} bytes) has its copies on other nodes"
            if self._loop.time() - said_s > DRAIN_SAY_S:
                said_s = self._loop.time()
                log.info("draining", extra={"holder": node, "blocks": held, "left": left})
            if not (why := self._undrainable(node, name, left, lost)):
                able_s = self._loop.time()
            elif judged and self._loop.time() - able_s >= DRAIN_AWAY_S:
                raise Conflict(why)
            await asyncio.sleep(
                min(DRAIN_SAY_S, max(DRAIN_LOOK_S, 9 * look_s))
            )  # looks take a tenth of the time at most

    async def _left_of(self, node: NodeId) -> tuple[int, int, int, int]:
        """Return (short, lost, bytes, blocks) for a node that is being drained.

        `short`: its blocks with too few copies elsewhere. `lost`: those of them that no node can
        give. If the node has not reported to this leader yet, every short block of the cluster
        counts, because any of them may be there.
        """
        if not self._locator.has_told(node):
            return self.core.short, len(self.core.lost()), 0, 0
        left = lost = size = held = 0
        for number, block in enumerate(self._locator.held_by(node)):
            if number % DRAIN_SLICE == DRAIN_SLICE - 1:
                await asyncio.sleep(0)
            if block_size := self._size_of(block):
                left += self.core.is_short(block)
                lost += self.core.is_lost(block)
                size += block_size
                held += 1
        return left, lost, size, held

    def _undrainable(self, node: NodeId, name: str, left: int, lost: int) -> str:
        """Why there are too few nodes to move the copies to, and what to do; "" if there are
        enough. Raises NotFound."""
        roster = self._coordinator.machine.roster
        if roster.find(node) is None:
            raise NotFound(f"{name} has already left the cluster")
        if lost and not self.recovering:
            return (
                f"{lost:,} blocks are on no node that is present, and {name} may have them: start "
                "it, so that it can report them; or, if they may be lost, run "
                f"`idunno remove {name} --give-up-files`"
            )
        others = [n for n in self._roster() if n.node not in self.draining]
        present = [n for n in others if n.presence == "present"]
        wanted = max(1, min(len(others), roster.copies_wanted()))
        if left and len(present) < wanted:
            away = ", ".join(f"{n.name} ({n.presence})" for n in others if n.presence != "present")
            return (
                f"{left:,} blocks on {name} need {wanted} other nodes that are present, but only "
                f"{len(present)} are; away: {away or 'none'}; start them, or remove them with "
                "`idunno remove`"
            )
        able = [c for c in self.candidates() if c.node not in self.draining]
        full = [f"{c.name}: {why}" for c in able if (why := unable(c, self._config, BLOCK_BYTES_MAX))]
        if left and len(able) - len(full) < wanted:
            return f"{left:,} blocks on {name} have no space elsewhere ({'; '.join(full)}): {WHEN_FULL}"
        return ""
