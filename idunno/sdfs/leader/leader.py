# The part of the file store that only the coordinator's leader runs.
# It knows where blocks are, and where they may go.
#
# Rule 1: a node serves these calls only while it leads (NotLeader otherwise). All that it knows
#         belongs to its term (block_map.py).
# Rule 2: it aborts open puts of which it no longer hears, because their clients are gone.
#         Everything else about puts is in the state machine.
# Rule 3: it proposes which versions expire and which trash is purged (expiry.py; early_purge.py
#         when disks are full), and keeps up the number of copies (repair.py).
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.base import tasks
from idunno.base.errors import (
    WHEN_AWAY,
    WHEN_CUT_OFF,
    WHEN_FULL,
    IdunnoError,
    InvalidArgument,
    NotLeader,
    PermissionDenied,
    quorum_lost,
)
from idunno.base.ids import BlockId, NodeId, Term
from idunno.base.tasks import until_beat_s
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.schema.commands import AbortPut
from idunno.coordinator.state_machine.schema.effects import (
    BlocksFreed,
    Effect,
    RetentionChanged,
    RosterChanged,
    VersionMade,
)
from idunno.coordinator.state_machine.schema.records import OpenPut
from idunno.sdfs.core.api import REPAIR, Repair, RepairResponse, Replica
from idunno.sdfs.core.block_map import LOCATE_BLOCKS_MAX, Locator
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.messages import (
    COPIED,
    INVENTORY,
    LOCATE,
    PLACE,
    Copied,
    Inventory,
    Locate,
    LocateResponse,
    Place,
    PlaceResponse,
)
from idunno.sdfs.core.placement import place, unable
from idunno.sdfs.core.write_quorum import quorum
from idunno.sdfs.leader.early_purge import Clearing
from idunno.sdfs.leader.expiry import Expiry
from idunno.sdfs.leader.repair import Repairing
from idunno.wire.calls import Actor, Call, Empty, Peers, Registrar, Role, left_s

log = logging.getLogger("idunno.sdfs")

LOOK_S: Final = 60.0
"""Between looks for forgotten puts."""
ABORTS_MAX: Final = 100
"""Puts aborted in one look: an hour's failures of a cluster never delay other commands by more than
a moment."""
ABORT_S: Final = 10.0
LEFT_OUT_TOLD_MAX: Final = 8


class Leading:
    """Handlers `sdfs.*`. The node tells `role_changed` (RaftDriver.on_role)."""

    def __init__(
        self,
        me: NodeId,
        coordinator: Coordination,
        peers: Peers,
        *,
        config: SdfsConfig,
        is_small: Callable[[BlockId], bool],
        link_problem: Callable[[NodeId], str],
    ) -> None:
        self._link_problem = link_problem
        self._is_small = is_small  # whether a block is the content of a small file
        self._me, self._coordinator, self._peers, self._config = me, coordinator, peers, config
        self._locator: Locator | None = None  # only while leading
        self._repairing: Repairing | None = None  # only while leading
        self._clearing: Clearing | None = None  # only while leading
        self._expiry = Expiry(me, coordinator, config=config)
        self._begun_ms = 0  # when it began to lead
        self._heard_ms: dict[str, int] = {}  # for open puts: when their clients gave the last sign
        self.crowded = ""
        """Why no contents may be taken now; "" when they may."""
        self._task: asyncio.Task[None] | None = None

    def register(self, registrar: Registrar) -> None:
        registrar.register(PLACE, self.place)
        registrar.register(LOCATE, self.locate)
        registrar.register(COPIED, self.copied)
        registrar.register(INVENTORY, self.inventory)
        registrar.register(REPAIR, self.repair)

    def start(self) -> None:
        self._task = tasks.begin(self._look_after(), "sdfs-leader")
        self._expiry.start(lambda: self._repairing is not None)

    async def stop(self) -> None:
        await tasks.end(self._task)
        self._task = None
        await self._expiry.stop()
        self._locator = None
        if self._clearing is not None:
            self._clearing.close()
            await self._clearing.closed()
            self._clearing = None
        if self._repairing is not None:
            self._repairing.close()
            await self._repairing.closed()
            self._repairing = None

    def role_changed(self, is_leader: bool, term: Term) -> None:
        if self._clearing is not None:
            self._clearing.close()
        if self._repairing is not None:
            self._repairing.close()
        self._locator = self._repairing = self._clearing = None
        self.crowded = ""
        self._heard_ms.clear()
        if is_leader:
            self._begun_ms = self._now_ms()
            self._locator = Locator(term)
            self._repairing = Repairing(
                self._me, self._coordinator, self._peers, self._locator, config=self._config, is_small=self._is_small
            )
            self._clearing = Clearing(self._me, self._coordinator, self._locator, self._repairing, config=self._config)

    def follow(self, effect: Effect) -> None:
        """Called with each effect that was applied here, in order."""
        if self._repairing is None:
            return
        if isinstance(effect, VersionMade):
            self._repairing.made(effect.blocks)
        elif isinstance(effect, BlocksFreed):
            self._repairing.touch(effect.blocks)
        elif isinstance(effect, RosterChanged):
            self._repairing.roster_changed()
        elif isinstance(effect, RetentionChanged):
            self._expiry.wake()

    @property
    def begun(self) -> bool:
        """Whether this node leads, has applied all that was committed before, and has taken
        over."""
        return self._repairing is not None

    @property
    def recovering(self) -> bool:
        """Whether this leader has not yet heard from every present node. False on others."""
        return self._repairing is not None and self._repairing.recovering

    @property
    def copies_missing(self) -> int:
        """How many copies are missing on present nodes, of all blocks that something refers to. 0
        where this node does not lead."""
        return self._repairing.core.missing if self._repairing is not None else 0

    def lost(self) -> list[BlockId]:
        """Blocks of which no present node has a copy."""
        return self._repairing.core.lost() if self._repairing is not None and not self.recovering else []

    def disk_problems(self) -> dict[NodeId, str]:
        """Nodes that take no blocks, and why: a full or failing disk."""
        if self._repairing is None:
            return {}
        found = [(c.node, unable(c, self._config, 0)) for c in self._repairing.candidates() if c.presence == "present"]
        return {node: why for node, why in found if why}

    def corrupt_blocks(self) -> dict[NodeId, int]:
        """Nodes that found blocks corrupt or unreadable since their start, and how many."""
        if self._repairing is None or self._locator is None:
            return {}
        found = {candidate.node: self._locator.corrupt(candidate.node) for candidate in self._repairing.candidates()}
        return {node: count for node, count in found.items() if count}

    async def drain(self, node: NodeId) -> str:
        """Move the copies of a node that is to leave. Returns a line to show when each block has
        its copies elsewhere.

        Until then, and after it, this leader counts no copy on that node and places none there.
        After NotLeader, ask the new leader. Cancelling gives the drain up. Raises NotFound,
        Conflict when there are too few nodes for the copies.
        """
        repairing = self._leading_repair()
        work = asyncio.ensure_future(repairing.drain(node))
        try:
            while not work.done():
                await asyncio.wait([work], timeout=1.0)
                if self._repairing is not repairing:
                    raise NotLeader(f"node {self._me} is not the leader any more: ask the new leader to drain {node}")
            return work.result()
        finally:
            work.cancel()

    def _leading_repair(self) -> Repairing:
        self._leading()
        assert self._repairing is not None, "who leads repairs"
        return self._repairing

    def _leading(self) -> Locator:
        if self._locator is None:
            raise NotLeader(
                f"node {self._me} is not the leader; the leader is {self._coordinator.driver.leader or 'not known'}"
            )
        return self._locator

    def _present(self) -> list[NodeId]:
        return self._coordinator.machine.roster.present_nodes()

    def _look_for_room(self) -> str:
        """Why no contents may be taken now; "" when they may.

        Every node stores small files and the log. So they are refused before the disks are full,
        unless more than half of the voters are present and have room: with full disks the voters
        could not even write the commands that free space. If fewer voters are full, the others go
        on without them.
        """
        voters = [node for node in self._coordinator.machine.roster.nodes() if node.voter]
        present = [node for node in voters if node.presence == "present"]
        full = [node.name for node in present if self._is_nearly_full(node.node)]
        if not full or 2 * (len(present) - len(full)) > len(voters):
            return ""
        return (
            f"the disks of {', '.join(sorted(full))} are nearly full: only requests that free "
            f"space are carried out; {WHEN_FULL}"
        )

    def _is_nearly_full(self, node: NodeId) -> bool:
        locator = self._leading()
        space, floor_bytes = locator.space(node), locator.floor_bytes(node)
        return space is not None and space.is_cramped and space.free_bytes < (floor_bytes or 0) // 2

    # -- handlers ----------------------------------------------------------------------------------

    async def place(self, call: Call[Place]) -> PlaceResponse:
        locator, roster = self._leading(), self._coordinator.machine.roster
        self._heard_ms[call.request.put] = self._now_ms()
        candidates, size = self._leading_repair().candidates(), call.request.size or 0
        cut_off = {c.name: why for c in candidates if (why := self._link_problem(c.node))}
        reachable = [c for c in candidates if c.name not in cut_off]
        placed = place(call.request.put, reachable, config=self._config, size=size, entry=call.request.entry)
        left_out = [f"{name}: {why}" for name, why in sorted((placed.left_out | cut_off).items())]
        full = sum(c.presence == "present" and c.name in placed.left_out | cut_off for c in candidates)
        lacks_only_absent = bool(left_out) and not full
        next_step = WHEN_CUT_OFF if cut_off else WHEN_AWAY if lacks_only_absent else ""
        return PlaceResponse(
            quorum(roster, full=full),
            [Replica(c.node, c.name) for c in placed.replicas],
            [Replica(c.node, c.name) for c in placed.spares],
            locator.term,
            left_out[:LEFT_OUT_TOLD_MAX],
            next_step,
        )

    async def locate(self, call: Call[Locate]) -> LocateResponse:
        locator, blocks = self._leading(), call.request.blocks
        if len(blocks) > LOCATE_BLOCKS_MAX:
            raise InvalidArgument(
                f"{len(blocks):,} blocks are too many for one request, at most {LOCATE_BLOCKS_MAX:,} are allowed"
            )
        recovering = locator.recovering(self._present())
        return LocateResponse([locator.holders(block) for block in blocks], recovering)

    async def copied(self, call: Call[Copied]) -> Empty:
        locator, roster = self._leading(), self._coordinator.machine.roster
        if call.request.term == locator.term:
            for copies in call.request.blocks:
                locator.stored(copies.block, [node for node in copies.nodes if roster.find(node) is not None])
            self._leading_repair().touch([copies.block for copies in call.request.blocks])
        return Empty()

    async def inventory(self, call: Call[Inventory]) -> Empty:
        if call.peer.node != call.request.node:
            raise PermissionDenied(
                f"node {call.peer.node} reports for {call.request.node}, but nodes may report only for themselves"
            )
        changed = self._leading().report(call.request)
        self._leading_repair().heard(call.request.node)
        self.crowded = self._look_for_room()
        self._leading_repair().touch(changed)
        return Empty()

    async def repair(self, call: Call[Repair]) -> RepairResponse:
        """Any node can be asked. The leader knows the response."""
        if self._repairing is None:
            leader = self._coordinator.driver.leader
            if leader is None or leader == self._me:
                raise quorum_lost("no leader is known: an election is in progress, or too many nodes are away")
            return await self._peers.to(leader).call(REPAIR, call.request, timeout_s=left_s(call))
        return await self._repairing.response()

    # -- looking after -----------------------------------------------------------------------------

    async def _look_after(self) -> None:
        while True:
            await asyncio.sleep(until_beat_s(LOOK_S))
            if self._locator is not None:
                await self.look()

    async def look(self) -> None:
        """Abort puts whose clients are gone, or that are open for too long."""
        puts, now_ms = self._coordinator.machine.namespace.open_puts(), self._now_ms()
        self._begun_ms = min(self._begun_ms, now_ms)  # the time may have been set back
        heard_ms = self._heard_ms
        self._heard_ms = {put.put: min(heard_ms[put.put], now_ms) for put in puts if put.put in heard_ms}
        given_up = [put for put in puts if self._is_given_up(put, now_ms)]
        for put in given_up[:ABORTS_MAX]:
            command = AbortPut(put.put, f"open for {(now_ms - put.started_ms) // 60_000} minutes")
            try:
                await self._coordinator.propose(command, actor=Actor(self._me, Role.NODE), timeout_s=ABORT_S)
                log.info("open put aborted", extra={"put": put.put, "file": put.name, "reason": command.reason})
            except IdunnoError as error:
                log.warning("open put not aborted", extra={"put": put.put, "error": str(error)})
                return  # another look, or another leader, will

    def _is_given_up(self, put: OpenPut, now_ms: int) -> bool:
        heard_ms = max(put.started_ms, self._begun_ms, self._heard_ms.get(put.put, 0))
        # This is state machine time, because no client is gone when a clock was set or the cluster
        # was off.
        since = self._coordinator.machine.since
        return heard_ms < since(self._config.put_silent_max_ms, now_ms) or put.started_ms < since(
            self._config.put_open_max_ms, now_ms
        )

    def _now_ms(self) -> int:
        return max(self._coordinator.machine.now_ms, self._coordinator.now_ms())
