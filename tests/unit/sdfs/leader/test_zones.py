# Copies go to different zones, and to whoever has room: by what nodes themselves say, after puts
# and after repairs.
from __future__ import annotations

import pytest

from idunno.base.errors import Exhausted
from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.commands import UpdateNode
from idunno.sdfs.core.block_id import block_id
from idunno.wire.calls import Actor, Role
from tests.unit.sdfs.world import Node, World, content_of, until

pytestmark = pytest.mark.virtual_time


def holders(world: World, block: BlockId) -> list[Node]:
    return [node for node in world.durable(block) if node.alive and block in node.blocks]


async def test_copies_are_in_as_many_zones_as_there_are_after_puts_and_after_repairs() -> None:
    async with World(8) as world:
        for node in world.living:  # two in each
            record = world.machine.roster.node(node.id)
            zone = f"z{int(node.id, 16) % 4}"
            update = UpdateNode(node.id, record.address, record.boot, record.slots, zone, record.software)
            world.apply(update, Actor(node.id, Role.NODE))
        contents = [content_of(5_000, seed) for seed in range(12)]
        for number, content in enumerate(contents):
            await world.put(content, f"f{number}", entry=number % 8 + 1)

        def zones() -> set[tuple[str, ...]]:
            found = [holders(world, block_id(content)) for content in contents]
            return {tuple(sorted(world.machine.roster.node(n.id).zone for n in nodes)) for nodes in found}

        assert zones() == {("z0", "z1", "z2", "z3")}
        for number in (2, 5):  # of different zones
            world.kill(world.node(number))
            await until(lambda: all(len(holders(world, block_id(content))) == 4 for content in contents))
            assert zones() == {("z0", "z1", "z2", "z3")}


@pytest.mark.slow
async def test_unequal_disks_are_filled_until_too_few_have_room_and_repair_uses_what_is_left() -> None:
    size = 100_000

    world = World(5)
    for node, megabytes in zip(world.living, (1, 2, 4, 8, 8), strict=True):
        node.disk.capacity_bytes = megabytes * 1_000_000
    blocks: list[BlockId] = []

    def with_room() -> set[Node]:
        return {node for node in world.living if node.disk.capacity_bytes - node.disk.used_bytes >= size}

    async def fill() -> None:
        while True:
            content = content_of(size, len(blocks))
            await world.put(content, f"f{len(blocks)}", size=size)
            blocks.append(block_id(content))

    async with world:
        with pytest.raises(Exhausted, match="3 copies are asked for, but only 2 nodes can take"):
            await fill()
        assert len(with_room()) == 2
        world.kill(world.node(1))
        short = [block for block in blocks if len(holders(world, block)) < 4]
        await until(lambda: all(len(holders(world, b)) == 4 or with_room() <= set(holders(world, b)) for b in short))
        assert 0 < sum(len(holders(world, block)) == 4 for block in short) < len(short)
