# A file of several blocks, and the copies that nodes hold of them.
from __future__ import annotations

import asyncio

from idunno.base.ids import BlockId
from idunno.sdfs.core.api import REPAIR, Repair, RepairResponse
from idunno.sdfs.core.block_id import block_id
from idunno.wire.calls import Peer
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.world import USER, Node, World, content_of, until

CONTENT = content_of(9 * UNIT)
"""Two blocks."""
BLOCKS = [block_id(CONTENT[: 8 * UNIT]), block_id(CONTENT[8 * UNIT :])]


def good(world: World, block: BlockId) -> list[Node]:
    """Living nodes that hold the block, and would have it whole after a loss of power."""
    return [node for node in world.durable(block) if node.alive and block in node.blocks]


def held(world: World, block: BlockId) -> list[Node]:
    return [node for node in world.living if block in node.blocks]


async def repaired(world: World) -> None:
    await until(lambda: all(len(held(world, block)) >= 4 for block in BLOCKS))
    for _ in range(600):
        if all(len(good(world, block)) >= 4 for block in BLOCKS):  # it reads all of them: dear
            return
        await asyncio.sleep(0.2)
    raise AssertionError("there are not four good copies")


async def asked(world: World) -> RepairResponse:
    return await world.caller(world.living[-1].id, Peer(USER)).call(REPAIR, Repair(), timeout_s=5)


def victim_of(world: World, *, leader: bool) -> Node:
    return next(node for node in held(world, BLOCKS[0]) if (node.id == world.leader) == leader)
