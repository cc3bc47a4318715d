# When it is said that a node may be switched off that is so, and whoever waits for that hears why.
from __future__ import annotations

import asyncio

import pytest

from idunno.base.disk import Space
from idunno.base.errors import Conflict, NotLeader
from idunno.sdfs.core.block_id import block_id
from idunno.sdfs.leader import repair
from tests.unit.sdfs.copies import BLOCKS, CONTENT, good, held, victim_of
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.world import Node, World, content_of

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("small_blocks")]


def hang(node: Node) -> None:
    """Its disk answers no more: it cannot report."""

    async def space() -> Space:
        await asyncio.Event().wait()
        raise AssertionError

    node.disk.space = space  # type: ignore[method-assign]


async def all_holders_die(world: World) -> list[Node]:
    """The leader has heard from them before."""
    await world.put(CONTENT, "f")
    holders = held(world, BLOCKS[0])
    world.lead(next(node.id for node in world.living if node not in holders))
    await asyncio.sleep(20)
    for node in holders:
        world.kill(node)
    await asyncio.sleep(20)
    return holders


async def test_a_node_that_a_new_leader_never_heard_is_no_safe_loss_before_all_blocks_were_judged() -> None:
    async with World(8) as world:
        gone = (await all_holders_die(world))[0]
        world.lead(next(node.id for node in world.living if node.id != world.leader))
        repair = world.leading._repairing
        look = repair.look

        async def begun() -> None:
            """A look that takes a while: there are millions of blocks."""

        repair.look = begun
        draining = asyncio.ensure_future(world.leading.drain(gone.id))
        await asyncio.sleep(5)
        assert not draining.done()
        repair.look = look
        repair.touch([])
        with pytest.raises(Conflict, match=f"{gone.name} may have them: start it"):
            await draining


async def test_a_look_that_was_under_way_does_not_count_the_copies_of_a_node_that_is_to_leave() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        await asyncio.sleep(5)
        leaving = victim_of(world, leader=False)
        repair = world.leading._repairing
        look = repair.look

        async def under_way() -> None:
            """It saw the nodes before, and judges what is touched."""
            while repair.core.judge(0, 100):
                pass

        repair.look = under_way
        draining = asyncio.ensure_future(world.leading.drain(leaving.id))
        await asyncio.sleep(5)
        assert not draining.done()
        repair.look = look
        await draining
        assert len([node for node in held(world, BLOCKS[0]) if node is not leaving]) == 4


async def test_what_only_a_dead_node_has_that_was_heard_is_said_to_whoever_waits_for_its_leaving() -> None:
    async with World(9) as world:
        gone = (await all_holders_die(world))[0]
        with pytest.raises(Conflict, match=f"2 blocks are on no node that is present, and {gone.name} may have them"):
            await asyncio.wait_for(world.leading.drain(gone.id), 60)


@pytest.mark.parametrize("itself", [True, False], ids=["itself", "another"])
async def test_a_present_node_whose_disk_hangs_keeps_none_from_leaving(itself: bool) -> None:
    async with World(7) as world:
        await world.put(CONTENT, "f")
        await asyncio.sleep(20)
        hung, other = [node for node in held(world, BLOCKS[0]) if node.id != world.leader][:2]
        hang(hung)
        await asyncio.sleep(60)
        leaving = hung if itself else other
        await asyncio.wait_for(world.leading.drain(leaving.id), 60)
        assert len([node for node in held(world, BLOCKS[0]) if node not in (hung, leaving)]) == 4


async def test_a_node_that_leaves_gives_its_copies_away_first() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        leaving = victim_of(world, leader=False)
        said = await world.leading.drain(leaving.id)
        assert said.startswith(f"each of its 2 blocks ({len(CONTENT):,} bytes) has its copies on other nodes")
        others = [node for node in good(world, BLOCKS[0]) if node is not leaving]
        assert len(others) == 4
        await world.put(content_of(UNIT, 5), "g")
        assert block_id(content_of(UNIT, 5)) not in leaving.blocks  # nothing new goes there
        world.leading._repairing.undrain(leaving.id)
        await asyncio.sleep(60)
        assert len(held(world, BLOCKS[0])) == 4


async def test_who_asks_again_for_what_is_moved_is_not_told_that_there_is_no_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        leaving = victim_of(world, leader=False)
        said = await world.leading.drain(leaving.id)
        monkeypatch.setattr(repair, "unable", lambda *_: "full")  # by these very copies
        assert await world.leading.drain(leaving.id) == said


async def test_draining_ends_with_the_leadership_and_says_when_there_are_too_few_nodes() -> None:
    async with World(5) as world:
        await world.put(CONTENT, "f")
        leaving, other = [node for node in held(world, BLOCKS[0]) if node.id != world.leader][:2]
        world.kill(other)
        await asyncio.sleep(10)
        with pytest.raises(Conflict, match=rf"need 4 other nodes that are present, but only 3 are; away: {other.name}"):
            await world.leading.drain(leaving.id)
        assert world.leading._repairing.draining == set()
        await world.restart(other)
        await asyncio.sleep(1)
        draining = asyncio.ensure_future(world.leading.drain(leaving.id))
        await asyncio.sleep(0)
        old = world.leading
        world.lead(next(n.id for n in world.living if n.id != world.leader))
        with pytest.raises(NotLeader):
            await draining
        with pytest.raises(NotLeader):
            await old.drain(leaving.id)
        await asyncio.sleep(5)
        await world.leading.drain(leaving.id)


async def test_a_node_that_is_away_is_no_safe_loss_while_blocks_are_nowhere_else() -> None:
    """The leader is new and has never heard from it."""

    async with World(8) as world:
        await world.put(CONTENT, "f")
        holders = held(world, BLOCKS[0])
        first, second = [node for node in world.living if node not in holders][:2]
        world.lead(first.id)
        await asyncio.sleep(5)
        for node in holders:
            world.kill(node)
        await asyncio.sleep(20)
        world.lead(second.id)
        await asyncio.sleep(60)
        with pytest.raises(Conflict, match=f"{holders[0].name} may have them: start it"):
            await world.leading.drain(holders[0].id)
        for node in holders[1:]:
            await world.restart(node)
        await asyncio.sleep(60)
        assert await world.leading.drain(holders[0].id)  # each has its four copies without it


async def test_who_gives_up_a_drain_does_not_end_that_of_others() -> None:
    async with World(5) as world:
        await world.put(CONTENT, "f")
        leaving, other = [node for node in held(world, BLOCKS[0]) if node.id != world.leader][:2]
        world.kill(other)  # three others are left, and the copies cannot be moved
        await asyncio.sleep(10)
        first, second = (asyncio.ensure_future(world.leading.drain(leaving.id)) for _ in range(2))
        await asyncio.sleep(0.5)
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        with pytest.raises(Conflict, match="need 4 other nodes"):
            await second
        assert world.leading._repairing.draining == set()
