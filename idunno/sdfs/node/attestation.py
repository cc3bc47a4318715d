# Verifies that nodes have stored the blocks of a put, so that a commit need not trust the client.
#
# Rule 1: while a node passes a client's block on (block_transfer.py) it hears which nodes of the
#         chain have stored it, and remembers that until the commit. Then each of those nodes is
#         asked whether it still has the block: during a long put nodes die, restart, or sweep it.
# Rule 2: when the client changed its entry node, the commit may name nodes that this one has not
#         heard. They must prove more: such a node attests a block if it wrote, verified and synced
#         it for that very put. If it has restarted since and cannot know that, it first reads the
#         block from end to end.
# Rule 3: only so many blocks are remembered. The put that was heard of longest ago is forgotten
#         first, and its nodes are asked as in rule 2.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Container, Sequence
from typing import Final

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.ids import BlockId, NodeId
from idunno.coordinator.state_machine.state.block_checks import BLOCKS_MAX
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.sdfs.core.api import BlockCopies
from idunno.sdfs.core.block_id import check_block_id
from idunno.sdfs.core.messages import ATTEST, Attest, AttestResponse
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import Call, Peers, Registrar

log = logging.getLogger("idunno.sdfs")

REMEMBERED_MAX: Final = 20_000
"""Blocks of puts in progress, 160 GB: about 10 MB at the most."""
ATTEST_BLOCKS_MAX: Final = 1_000
"""In one request."""
CHECKED_MAX: Final = 16
"""Blocks that are read again before a response is given: 128 MB. The asking node goes on from
there."""
ASK_S: Final = 10.0
"""For one request: its node has to read CHECKED_MAX blocks at worst."""
STILL_S: Final = 3.0
"""For the check whether a node still has blocks, which needs no disk access. A node that has just
died is not waited for any longer."""


class Witness:
    def __init__(self, me: NodeId, blocks: BlockStore, peers: Peers) -> None:
        self._me, self._blocks, self._peers = me, blocks, peers
        # The put that was heard of longest ago comes first.
        self._puts: dict[str, dict[BlockId, tuple[int, dict[NodeId, None]]]] = {}
        self._count = 0

    def register(self, registrar: Registrar) -> None:
        registrar.register(ATTEST, self.attest)

    def heard(self, put: str, block: BlockId, size: int, stored: Sequence[NodeId]) -> None:
        """Nodes said that they have synced this block of the put."""
        if not stored:
            return
        blocks = self._puts.pop(put, {})
        self._puts[put] = blocks
        if block not in blocks:
            if len(blocks) >= BLOCKS_MAX:
                return  # no commit can name so many
            self._count += 1
            blocks[block] = (size, {})
        blocks[block][1].update(dict.fromkeys(stored))
        while self._count > REMEMBERED_MAX and len(self._puts) > 1:
            self.forget(next(iter(self._puts)))

    def knows(self, put: str, block: BlockId) -> bool:
        """Whether a client's block of that put was stored through this node."""
        return block in self._puts.get(put, ())

    def forget(self, put: str) -> None:
        self._count -= len(self._puts.pop(put, ()))

    async def proven(
        self,
        put: str,
        claimed: Sequence[BlockCopies],
        roster: Roster,
        timeout_s: float,
        *,
        heard_only: Container[BlockId] = (),
    ) -> dict[BlockId, list[NodeId]]:
        """For each block, the nodes of the roster that say themselves that they have it now.

        Nodes that the client claims and nodes that were heard are asked; for blocks in
        `heard_only`, only the latter.

        Raises InvalidArgument when a block has another size than its commit says.
        """
        sizes: dict[BlockId, int] = {}
        found: dict[BlockId, dict[NodeId, None]] = {}
        # The node, and whether it was heard.
        to_ask: dict[tuple[NodeId, bool], dict[BlockId, None]] = {}
        heard = self._puts.get(put, {})
        for copies in claimed:
            block = check_block_id(copies.block)
            sizes[block], nodes = heard.get(block, (0, {}))
            found[block] = {}
            named = copies.nodes[:ATTEST_BLOCKS_MAX] if block not in heard_only else []
            for node in dict.fromkeys((*nodes, *named)):
                if roster.find(node) is not None:
                    to_ask.setdefault((node, node in nodes), {})[block] = None
        responses = await asyncio.gather(
            *(self._ask(node, put, list(asked), timeout_s, still=still) for (node, still), asked in to_ask.items())
        )
        for (node, _), response in zip(to_ask, responses, strict=True):
            for block, size in response.items():
                found[block][node] = None
                sizes[block] = size
        for copies in claimed:
            if sizes[copies.block] not in (0, copies.size):
                raise InvalidArgument(
                    f"block {copies.block[:16]} has {sizes[copies.block]:,} bytes, not {copies.size:,} as the commit says"
                )
        return {block: list(nodes) for block, nodes in found.items()}

    async def _ask(
        self, node: NodeId, put: str, blocks: list[BlockId], timeout_s: float, *, still: bool
    ) -> dict[BlockId, int]:
        """The sizes of the blocks that the node attests. A node that does not respond attests
        nothing."""
        loop, attested = asyncio.get_running_loop(), dict[BlockId, int]()
        end_s = loop.time() + timeout_s
        while blocks and loop.time() < end_s:
            asked = Attest(put, blocks[:ATTEST_BLOCKS_MAX], still)
            try:
                if node == self._me:
                    response = await self._attested(asked)
                else:
                    left_s = min(STILL_S if still else ASK_S, max(0.05, end_s - loop.time()))
                    response = await self._peers.to(node).call(ATTEST, asked, timeout_s=left_s)
            except IdunnoError as error:
                log.info("holder did not attest", extra={"put": put, "holder": node, "error": str(error)})
                break
            if not 0 < len(response.sizes) <= len(asked.blocks):
                break
            attested.update((b, size) for b, size in zip(asked.blocks, response.sizes, strict=False) if size)
            blocks = blocks[len(response.sizes) :]
        return attested

    async def attest(self, call: Call[Attest]) -> AttestResponse:
        if len(call.request.blocks) > ATTEST_BLOCKS_MAX:
            raise InvalidArgument(
                f"{len(call.request.blocks):,} blocks are too many for one request, at most "
                f"{ATTEST_BLOCKS_MAX:,} are allowed"
            )
        return await self._attested(call.request)

    async def _attested(self, asked: Attest) -> AttestResponse:
        sizes: list[int] = []
        checked = 0
        for block in map(check_block_id, asked.blocks):
            whole = block in self._blocks
            if whole:
                # Pin it before the response, because a commit will count on it.
                self._blocks.pins.take(block, asked.put)
                if not asked.still and not self._blocks.was_written_here(block):
                    if checked == CHECKED_MAX:
                        break
                    checked += 1
                    # False also for one that is held and cannot be read.
                    whole = await self._blocks.verify(block)
            sizes.append(self._blocks.size(block) if whole and self._blocks.counts(block) else 0)
        return AttestResponse(sizes)
