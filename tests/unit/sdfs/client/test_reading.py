# Reading while copies rot, machines die or freeze, and readers stand still: what is handed on is
# right.
from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from idunno.base.disk import Buffer
from idunno.base.errors import (
    ConnectionLost,
    Corrupt,
    DeadlineExceeded,
    InvalidArgument,
    NoQuorum,
    NotFound,
    Unavailable,
)
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import Block
from idunno.sdfs.client.download import fetch
from idunno.sdfs.client.file_client import source_of
from idunno.sdfs.client.retry import Asker
from idunno.sdfs.core.api import READ_BLOCK, WRITE_BLOCK, BlockCopies, ReadBlock, WriteBlock
from idunno.sdfs.core.block_id import block_id
from idunno.wire.calls import Actor, Item, Peer, Role
from tests.support.loops import VirtualLoop
from tests.support.seeds import cases
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.uploads import CONTENT, SMALL, uploaded
from tests.unit.sdfs.world import CONFIG, USER, Node, World, content_of, run

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("small_blocks")]


def rot(world: World, node: Node, content: bytes, at: int = 100) -> None:
    block = block_id(content)
    node.disk.flip(f"blocks/{block[:2]}/{block}", at)


async def stored(world: World, content: bytes = CONTENT) -> tuple[list[Node], Node]:
    """Put it; its holders, and a node without a copy."""
    answer = await world.put(content, "f")
    holders = [node for node in world.living if node.name in answer.replicas]
    return holders, next(node for node in world.living if node not in holders)


@pytest.mark.parametrize("rotten", [1, 2, 3])
@pytest.mark.parametrize("through", ["holder", "stranger"])
@pytest.mark.sampled
async def test_rotten_copies_are_passed_over_and_put_away(rotten: int, through: str) -> None:
    async with World(5) as world:
        holders, stranger = await stored(world)
        for node in holders[:rotten]:
            rot(world, node, CONTENT[: 8 * UNIT], 8 * UNIT - 1)
        entry = holders[0] if through == "holder" else stranger
        assert await world.get("f", entry=int(entry.id, 16)) == CONTENT
        put_away = [node for node in holders if block_id(CONTENT[: 8 * UNIT]) not in node.blocks]
        assert set(put_away) <= set(holders[:rotten])
        if through == "holder":
            assert holders[0] in put_away


async def test_when_every_copy_is_rotten_the_reader_is_told() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        for node in world.living:
            rot(world, node, CONTENT[: 8 * UNIT])
        with pytest.raises((Corrupt, Unavailable), match=block_id(CONTENT[: 8 * UNIT])[:16]):
            await world.get("f")


def breaks(world: World, how: Callable[[Node], None], reads: int) -> None:
    """Do `how` to the node that begins the read number `reads` from its disk."""
    count = itertools.count()

    def before(node: Node, doing: str, path: str) -> None:
        if doing == "read" and path.startswith("blocks/") and next(count) == reads:
            how(node)

    world.before = before


@pytest.mark.parametrize("reads", cases([0, 4, 8], [1, 2, 3, 5, 6, 7]))
@pytest.mark.parametrize("how", ["dies", "freezes", "fails"])
@pytest.mark.sampled
async def test_a_replica_lost_while_it_is_read_is_replaced_by_the_next(reads: int, how: str) -> None:
    async with World(6) as world:
        _, stranger = await stored(world)

        def strike(node: Node) -> None:
            if how == "dies":
                world.kill(node)
            elif how == "freezes":
                node.running.clear()
            else:
                node.disk.faults["read"] = "input/output error"

        breaks(world, strike, reads)
        assert await world.get("f", entry=int(stranger.id, 16), timeout_s=60) == CONTENT


@pytest.mark.parametrize("reads", [0, 3, 8])
async def test_a_reader_whose_entry_node_dies_goes_on_through_another(reads: int) -> None:
    async with World(5) as world:
        holders, _ = await stored(world)
        breaks(world, world.kill, reads)
        assert await world.get("f", entry=int(holders[0].id, 16), timeout_s=60) == CONTENT


def slow_disks(world: World, read_s: float) -> None:
    """Each half megabyte of a block takes so long."""

    async def before(doing: str, path: str) -> None:
        if doing == "read" and path.startswith("blocks/"):
            await asyncio.sleep(read_s)

    for node in world.living:
        node.disk.before = before


async def test_a_block_that_comes_slowly_is_waited_for_as_long_as_it_comes() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        slow_disks(world, 4.5)  # 72 s for a block: more than one attempt has
        assert await world.get("f", timeout_s=3600) == CONTENT


@pytest.mark.slow
@pytest.mark.parametrize("size", [4, 12])
async def test_who_has_many_readers_before_him_waits_for_longer_than_for_a_lost_block(size: int) -> None:
    """Of 4 nodes all have the file, and one is asked by all; of 12 the others ask its holders, who
    send one block at once."""

    async with World(size, config=replace(CONFIG, reads_max=1)) as world:
        answer = await world.put(CONTENT, "f")
        slow_disks(world, 1.0)
        entries = [int(node.id, 16) for node in world.living if node.name not in answer.replicas] or [1] * 8
        assert await asyncio.gather(*(world.get("f", entry=entry, timeout_s=3600) for entry in entries)) == (
            [CONTENT] * 8
        )


@pytest.mark.slow
@pytest.mark.parametrize("held_s", [15, 100, 1000])
async def test_a_sink_that_holds_up_the_loop_costs_no_block(held_s: int) -> None:
    """As one does that writes to a pipe, whose reader works on what it has: `idunno get dump.sql -
    | mysql`."""

    async with World(4) as world:
        content, rng = content_of(66 * UNIT), random.Random(held_s)
        await world.put(content, "f")

        async def before(doing: str, path: str) -> None:
            if doing == "read":
                await asyncio.sleep(rng.uniform(0, 0.05))  # else all blocks under way come at one moment

        for node in world.living:
            node.disk.before = before
        loop, got = asyncio.get_running_loop(), bytearray()
        assert isinstance(loop, VirtualLoop)

        async def sink(offset: int, piece: Buffer) -> None:
            got.extend(piece)
            loop.stand_still(held_s)

        await world.client().get("f", sink, timeout_s=36_000)
        assert got == content


@pytest.mark.slow
async def test_a_lost_block_is_soon_named_also_by_a_node_at_which_everybody_waits_for_his_turn() -> None:
    async with World(4, config=replace(CONFIG, sends_max=1)) as world:
        await world.put(CONTENT, "f")
        await world.put(bytes(reversed(CONTENT)), "g")
        for node in world.living:
            rot(world, node, CONTENT[: 8 * UNIT])
        slow_disks(world, 0.5)

        async def read_on() -> None:
            while True:
                await world.get("g", entry=1, timeout_s=3600)

        others = [asyncio.create_task(read_on()) for _ in range(3)]
        try:
            with pytest.raises((Corrupt, Unavailable), match=block_id(CONTENT[: 8 * UNIT])[:16]):
                await world.get("f", entry=1, timeout_s=300)
        finally:
            for other in others:
                other.cancel()
            await asyncio.gather(*others, return_exceptions=True)


def test_an_entry_node_that_starts_again_twice_says_nothing_about_the_block() -> None:
    """Between the two it let the reader wait for his turn for longer than one waits for a block
    that nobody can give."""
    content = b"content"
    runs = iter(["unreachable", "waits", "unreachable", "gives"])

    @contextlib.asynccontextmanager
    async def read(*_: object, **__: object) -> AsyncIterator[SimpleNamespace]:
        what = next(runs)
        if what == "unreachable":
            raise Unavailable("cannot reach it")

        async def items() -> AsyncIterator[Item]:
            for _ in range(20 if what == "waits" else 0):
                await asyncio.sleep(3.0)
                yield Item()
            if what == "waits":
                raise ConnectionLost("it starts again")
            yield Item(body=content)

        coming = items()

        async def receive() -> Item | None:
            return await anext(coming, None)

        yield SimpleNamespace(receive=receive, response=lambda: asyncio.sleep(0), stall_timeout=asyncio.timeout)

    async def hashed[T](work: Callable[[], T]) -> T:
        return work()

    async def story() -> None:
        asker = Asker(lambda: cast(Any, SimpleNamespace(open=read)), "get of f", 3600.0, random.Random(1))
        block = BlockCopies(block_id(content), len(content), [])
        assert bytes(await fetch(asker, block, hashed)) == content

    run(story)


@pytest.mark.slow
async def test_who_waits_for_his_turn_is_not_told_that_nobody_has_the_block() -> None:
    """The node sends one block at a time, 16 s each, to 8 readers at once: it says every 3 s that
    it lives."""

    async with World(4, config=replace(CONFIG, sends_max=1)) as world:
        await world.put(CONTENT, "f")
        slow_disks(world, 1.0)
        got = await asyncio.gather(*(world.get("f", entry=1, timeout_s=3600) for _ in range(8)))
        assert got == [CONTENT] * 8


def test_reading_needs_no_leader_to_know_where_blocks_are() -> None:
    async def story() -> None:
        async with World(6) as world:
            _, stranger = await stored(world)
            for node in world.living:
                node.data._reporter._report = refuse  # nobody reports to the next leader
            world.lead(world.node(5).id)
            assert world.leading.recovering
            where = await world.client().where("f")
            assert (where.copies_found, where.recovering) == (0, True)
            assert await world.get("f", entry=int(stranger.id, 16)) == CONTENT

    async def refuse(leader: NodeId, page: object) -> None:
        raise Unavailable("not now")

    run(story)


async def test_a_new_leader_hears_of_all_copies() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        world.kill(world.node(1))
        await asyncio.sleep(10)
        where = await world.client().where("f")
        assert not where.recovering
        assert where.copies_found == 3


async def test_a_small_content_that_rotted_is_fetched_from_another_node_and_kept_again() -> None:
    async with World(3) as world:
        await world.put(SMALL, "g")
        node = world.node(2)
        await node.small.flush()
        path = "small/0000000001.seg"
        node.disk.flip(path, node.disk.content(path).index(SMALL))
        assert await world.get("g", entry=2) == SMALL
        assert await node.small.get(block_id(SMALL)) == SMALL


@pytest.mark.parametrize(
    ("offset", "length"), [(-1, 10), (0, 8 * UNIT + 1), (8 * UNIT, 1), (10, -5), (0, 1001), (1000, 1)]
)
async def test_a_range_outside_the_block_is_refused(offset: int, length: int) -> None:
    async with World(1) as world:
        await uploaded(world, SMALL)
        caller = world.caller(world.node(1).id, Peer(USER))
        request = ReadBlock(block_id(SMALL), offset, length, local_only=True)
        with pytest.raises((InvalidArgument, Corrupt)):
            async with caller.open(READ_BLOCK, request, timeout_s=5) as stream:
                await stream.response()


async def test_callers_that_stand_still_lose_their_places() -> None:
    async with World(1) as world:
        await world.put(CONTENT, "f")
        put, node = await uploaded(world, SMALL), world.node(1)
        caller = world.caller(node.id, Peer(USER))
        block = block_id(CONTENT[: 8 * UNIT])
        reads = caller.open(READ_BLOCK, ReadBlock(block, 0, 8 * UNIT), timeout_s=3600)
        new = block_id(bytes(8 * UNIT))
        writes = caller.open(WRITE_BLOCK, WriteBlock(put[0], new, 8 * UNIT, [node.id], world.term), timeout_s=3600)
        async with reads, writes:
            await asyncio.sleep(CONFIG.idle_s / 2)
            assert (node.data._reads, node.blocks._reserved_bytes) == (1, 8 * UNIT)
            await asyncio.sleep(CONFIG.idle_s)
            assert (node.data._reads, node.blocks._reserved_bytes) == (0, 0)
            with pytest.raises(DeadlineExceeded, match="nothing arrived of block"):
                await writes.response()


async def test_readers_wait_for_their_turn_and_hold_nothing_meanwhile() -> None:
    """Those whose turn it is take nothing, so they lose it after a while; who waits for that does
    not begin anew."""

    async with World(1, config=replace(CONFIG, sends_max=2)) as world:
        await world.put(CONTENT, "f")
        node, block = world.node(1), block_id(CONTENT[: 8 * UNIT])
        request = ReadBlock(block, 0, 8 * UNIT)
        told: list[str] = []
        world.before = lambda node, doing, path: told.append(doing)
        async with contextlib.AsyncExitStack() as streams:
            for _ in range(2):
                caller = world.caller(node.id, Peer(USER))
                await streams.enter_async_context(caller.open(READ_BLOCK, request, timeout_s=3600))
            await asyncio.sleep(1)
            getting = [asyncio.create_task(world.get("f")) for _ in range(3)]
            await asyncio.sleep(CONFIG.idle_s - 5)
            assert (told.count("block.read begins"), told.count("open")) == (2 + 3 * 2, 2)

            # A node does not wait: it may be one of those that others wait for.
            own = world.caller(node.id, Peer(Actor("n2", Role.NODE), node=NodeId("n2")))
            async with own.open(READ_BLOCK, ReadBlock(block, 0, 8 * UNIT, local_only=True), timeout_s=1) as stream:
                await stream.response()

            assert await asyncio.gather(*getting) == [CONTENT] * 3
        assert told.count("block.read begins") == 2 + 3 * 2 + 1
        assert not node.data.busy


async def test_a_reader_who_stops_reading_leaves_nothing_behind() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")

        async def sink(offset: int, content: Buffer) -> None:
            raise OSError("disk of the user is full")

        with pytest.raises(OSError, match="full"):
            await world.client().get("f", sink)
        await asyncio.sleep(1)
        assert [node.data._reads for node in world.living] == [0, 0, 0, 0]


async def test_a_client_that_goes_away_leaves_no_block_half_written() -> None:
    async with World(4) as world:
        task = asyncio.create_task(world.client().put(source_of(CONTENT), "f"))
        steps = itertools.count()

        def before(node: Node, doing: str, path: str) -> None:
            if doing == "write" and next(steps) == 3:
                task.cancel()

        world.before = before
        with pytest.raises(asyncio.CancelledError):
            await task
        world.before = None
        await asyncio.sleep(1)
        for node in world.living:
            assert not any(path.startswith("tmp/") for path in node.disk.paths())
            assert node.blocks._reserved_bytes == 0
        with pytest.raises(NotFound):
            await world.get("f")


async def test_a_block_reported_by_nobody_is_no_block() -> None:
    async with World(2) as world:
        unknown = Block(block_id(b"never stored"), 12)

        async def sink(offset: int, content: Buffer) -> None:
            raise AssertionError("there is nothing to hand on")

        with pytest.raises(Unavailable, match=unknown.block[:16]):
            await world.worker(1).fetch([unknown], sink, what="model m", timeout_s=100)


@pytest.mark.parametrize("content", [SMALL, CONTENT], ids=["small", "large"])
async def test_that_nobody_leads_is_said_long_before_an_hour_has_passed(content: bytes) -> None:
    async with World(3) as world:
        await world.put(content, "f")
        world.lead(None)
        for operation in (world.put(content, "g"), world.get("f")):
            started_s = asyncio.get_running_loop().time()
            with pytest.raises((NoQuorum, DeadlineExceeded)):
                await operation
            assert 59.9 < asyncio.get_running_loop().time() - started_s < 80
