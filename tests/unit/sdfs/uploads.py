# File contents for tests that inject faults into transfers.
from __future__ import annotations

from idunno.sdfs.core.api import BEGIN, WRITE_BLOCK, Begin, BlockCopies, WriteBlock
from idunno.sdfs.core.block_id import block_id
from idunno.wire.calls import Peer
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.world import USER, World, content_of

CONTENT = content_of(9 * UNIT)
"""Two blocks."""
SMALL = content_of(1000)


async def uploaded(world: World, content: bytes) -> tuple[str, list[BlockCopies]]:
    """An open put of alice whose one block is stored."""
    caller = world.caller(world.node(1).id, Peer(USER))
    begun = await caller.call(BEGIN, Begin("p1", "f"), timeout_s=5)
    block = block_id(content)
    chain = [replica.node for replica in begun.replicas]
    async with caller.open(
        WRITE_BLOCK, WriteBlock("p1", block, len(content), chain, begun.term), timeout_s=5
    ) as stream:
        await stream.send(content)
        await stream.end()
        answer = await stream.response()
    assert set(answer.stored) == set(chain)
    return "p1", [BlockCopies(block, len(content), answer.stored)]
