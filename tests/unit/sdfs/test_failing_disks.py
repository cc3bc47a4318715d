# Disks that fail, and blocks that rot or cannot be read: found, said, and replaced from good
# copies.
from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from idunno.base.ids import BlockId
from tests.unit.sdfs.copies import BLOCKS, CONTENT, asked, good, held, repaired, victim_of
from tests.unit.sdfs.scaled import FACTOR, UNIT
from tests.unit.sdfs.world import CONFIG, World, content_of, run

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("small_blocks")]


async def test_a_node_whose_disk_fails_takes_no_blocks_and_says_so_until_it_works_again() -> None:
    async with World(6) as world:
        bad = world.node(2)
        bad.disk.faults["sync"] = "input/output error"
        assert not (await world.put(CONTENT, "f", entry=2)).degraded
        await asyncio.sleep(15)
        assert "input/output error" in world.leading.disk_problems()[bad.id]
        assert "input/output error" in (await asked(world)).nodes[1].problem
        assert not (await world.put(content_of(UNIT, 1), "g", entry=2)).degraded
        assert len(bad.blocks) == 0
        del bad.disk.faults["sync"]
        await asyncio.sleep(45)
        assert world.leading.disk_problems() == {}


async def test_a_block_that_cannot_be_read_is_replaced() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        bad = victim_of(world, leader=False)
        bad.disk.faults["read"] = "input/output error"
        bad.files.scrubber.begin()
        await asyncio.sleep(20)
        assert [len([n for n in held(world, b) if n is not bad]) for b in BLOCKS] == [4, 4]


def test_a_scrub_reads_each_block_once_as_they_lie_from_a_place_drawn_anew() -> None:
    """Without sorting them: a million names take half a second of everybody's."""

    async def story() -> None:
        async with World(1) as world:
            for number in range(8):
                await world.put(content_of(5000, number), f"f{number}")
            node = world.node(1)
            lie, read, firsts = node.blocks.held(), list[BlockId](), set[BlockId]()
            node.disk.before = lambda doing, path: told(read, doing, path)
            for _ in range(10):
                read.clear()
                assert await node.files.scrubber.scrub() == 0
                first = lie.index(read[0])
                assert read == lie[first:] + lie[:first]
                firsts.add(read[0])
            assert lie != sorted(lie)
            assert len(firsts) > 2

    async def told(read: list[BlockId], doing: str, path: str) -> None:
        if doing == "open" and path.startswith("blocks/"):
            read.append(BlockId(path.rsplit("/", 1)[1]))

    run(story)


async def test_a_block_that_could_not_be_read_once_is_read_again_by_the_next_scrub() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        node = victim_of(world, leader=False)
        node.disk.faults["open"] = "Input/output error"
        assert not await node.blocks.verify(BLOCKS[0])
        node.disk.faults.clear()
        assert BLOCKS[0] not in node.blocks.held()
        await node.files.scrubber.scrub()
        assert BLOCKS[0] in node.blocks.held()


async def test_a_flipped_byte_is_found_by_the_scrub_and_replaced() -> None:
    async with World(5, config=replace(CONFIG, scrub_bytes_per_s=10_000_000 // FACTOR)) as world:
        await world.put(CONTENT, "f")
        node = victim_of(world, leader=False)
        node.disk.flip(f"blocks/{BLOCKS[1][:2]}/{BLOCKS[1]}", 1)
        assert len(good(world, BLOCKS[1])) == 3
        began_s = asyncio.get_running_loop().time()
        assert await node.files.scrubber.scrub() == 1
        # 9 MiB at 10 MB/s, and what is in quarantine by then once more.
        assert 1.6 < asyncio.get_running_loop().time() - began_s < 2.0
        await repaired(world)
        assert await node.blocks.verify(BLOCKS[0])
