# Finds out, on any node, which nodes to ask for a block.
#
# Rule 1: the leader knows (leader.py). While it is away or recovering, every present node may have
#         the block and is asked. Each asking node has an order of its own, so that the load
#         spreads.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, Unavailable, quorum_lost
from idunno.base.ids import BlockId, NodeId
from idunno.coordinator.ports import Coordination
from idunno.sdfs.core.api import BlockCopies
from idunno.sdfs.core.block_map import LOCATE_BLOCKS_MAX
from idunno.sdfs.core.messages import COPIED, INVENTORY, LOCATE, PLACE, Copied, Inventory, Locate, Place, PlaceResponse
from idunno.sdfs.core.placement import draw
from idunno.wire.attempts import Attempts, may_pass
from idunno.wire.calls import Method, Peers

log = logging.getLogger("idunno.sdfs")

ASK_S: Final = 2.0
"""For one request to the leader."""
HOLDERS_TOLD_MAX: Final = 6
"""Nodes named for a block: enough to read it, and 4,096 blocks still fit one message."""

ORDER_SLICE: Final = 200
"""Blocks whose holders are put in order in one turn of the loop: with 4 each 1 to 3 ms."""


class Where:
    """This node's requests to the leader about blocks."""

    def __init__(self, me: NodeId, coordinator: Coordination, peers: Peers) -> None:
        self._me, self._coordinator, self._peers = me, coordinator, peers

    async def ask_leader[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, timeout_s: float
    ) -> A:
        """Ask the current leader, also through an election. After `timeout_s`, raises NoQuorum or
        what the leader raised."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        attempts = Attempts(method.name, lambda: end_s - loop.time(), changes=False)
        async for left_s in attempts:
            try:
                leader = self._coordinator.driver.leader
                if leader is None:
                    raise quorum_lost("no leader is known: an election is in progress, or too many nodes are away")
                return await self._peers.to(leader).call(method, request, timeout_s=min(ASK_S, left_s))
            except IdunnoError as error:
                attempts.failed(error, passes=may_pass(error))
        raise attempts.late()

    async def place(self, put: str, size: int | None, timeout_s: float) -> PlaceResponse:
        try:
            return await self.ask_leader(PLACE, Place(put, self._me, size), timeout_s)
        except Exhausted as error:
            # The leader has too much to do (its response, not an error, names nodes without room).
            raise Unavailable(f"the leader is busy: {error}") from error

    async def copied(self, blocks: Sequence[BlockCopies], timeout_s: float) -> None:
        """Tell the leader what was committed."""
        term = self._coordinator.driver.term
        for at in range(0, len(blocks), LOCATE_BLOCKS_MAX):
            await self.ask_leader(COPIED, Copied(list(blocks[at : at + LOCATE_BLOCKS_MAX]), term), timeout_s)

    async def report(self, leader: NodeId, page: Inventory) -> None:
        """Send an inventory page. Raises an IdunnoError when it did not arrive or was refused."""
        await self._peers.to(leader).call(INVENTORY, page, timeout_s=10.0)

    async def known(self, blocks: Sequence[BlockId], timeout_s: float) -> tuple[dict[BlockId, list[NodeId]], bool]:
        """The present nodes that hold each block, as far as the leader knows, and whether it is
        recovering."""
        roster = self._coordinator.machine.roster
        present = set(roster.present_nodes())
        found: dict[BlockId, list[NodeId]] = {}
        recovering = False
        asked = list(dict.fromkeys(blocks))
        for at in range(0, len(asked), LOCATE_BLOCKS_MAX):
            page = asked[at : at + LOCATE_BLOCKS_MAX]
            response = await self.ask_leader(LOCATE, Locate(page), timeout_s)
            recovering = recovering or response.recovering
            for block, nodes in zip(page, response.nodes, strict=True):
                found[block] = [node for node in nodes if node in present]
        return found, recovering

    async def kept_elsewhere(self, blocks: Sequence[BlockId], copies: int) -> set[BlockId]:
        """Those of the blocks that have so many copies on other present nodes; none while that is
        not certain. Raises an IdunnoError."""
        found, recovering = await self.known(blocks, ASK_S)
        others = {block: len(set(nodes) - {self._me}) for block, nodes in found.items()}
        return set() if recovering else {block for block, count in others.items() if count >= copies}

    async def told(self, blocks: Sequence[BlockId]) -> dict[BlockId, list[NodeId]]:
        """For each block some of its holders, best first. None if they are not known now: then the
        reader's node asks."""
        try:
            found, _ = await self.known(blocks, ASK_S)
        except IdunnoError as error:
            log.info("holders not known", extra={"code": error.code, "error": str(error)})
            found = {}
        told: dict[BlockId, list[NodeId]] = {}
        for number, block in enumerate(blocks, 1):
            told[block] = self.order(block, found.get(block, []))[:HOLDERS_TOLD_MAX]
            if number % ORDER_SLICE == 0:
                await asyncio.sleep(0)
        return told

    async def locate(self, block: BlockId) -> list[NodeId]:
        """The nodes to ask for a block, best first: its holders, and after them all others while
        the holders are not known for sure."""
        try:
            found, recovering = await self.known([block], ASK_S)
        except IdunnoError as error:
            log.info("holders not known", extra={"block": block, "code": error.code, "error": str(error)})
            found, recovering = {}, True
        known = self.order(block, found.get(block, []))
        if known and not recovering:
            return known
        return known + [node for node in self.everybody(block) if node not in known]

    def everybody(self, block: BlockId) -> list[NodeId]:
        """All present nodes, in the order in which this node asks for the block."""
        roster = self._coordinator.machine.roster
        return self.order(block, roster.present_nodes())

    def order(self, block: BlockId, nodes: Sequence[NodeId]) -> list[NodeId]:
        """This node first; the others by a draw of block, reader and node, so that readers spread
        over holders."""
        return sorted(nodes, key=lambda node: (node != self._me, -draw(f"{self._me}\0{block}", node)))
