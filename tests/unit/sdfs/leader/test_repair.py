# Nodes die, come back, rot and fill up; leaders change in the middle: there are four good copies
# again, and never fewer for it.
from __future__ import annotations

import asyncio
import contextlib

import pytest

from idunno.base.disk import Space
from idunno.base.errors import StaleTerm, Unavailable
from idunno.base.ids import NodeId, Term
from idunno.coordinator.state_machine.schema.commands import RemoveNode
from idunno.sdfs.core.messages import DROP, HAVE_BLOCK, Copy, Drop, HaveBlock
from idunno.sdfs.core.repair_plan import Trimming
from idunno.sdfs.leader import early_purge, repair
from idunno.sdfs.node.leader_orders import Orders
from idunno.wire.calls import Actor, Peer, Role
from tests.support import state_machine as coordinator
from tests.unit.sdfs.copies import BLOCKS, CONTENT, asked, good, held, repaired, victim_of
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.steps import Steps, strike_each
from tests.unit.sdfs.world import Node, World, until

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("small_blocks")]


async def at_rest(world: World) -> None:
    """The leader knows of four copies of everything, and of no fifth."""

    def rests() -> bool:
        core = world.leading._repairing.core
        return not (world.leading.recovering or core.missing or core.surplus or core.running or core.unjudged)

    await asyncio.sleep(5)
    await until(rests)


# -- a node is gone --------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("leader", [False, True], ids=["worker", "leader"])
async def test_a_killed_nodes_copies_are_made_again_within_seconds(leader: bool) -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        world.kill(victim_of(world, leader=leader))
        began_s = asyncio.get_running_loop().time()
        await repaired(world)
        assert asyncio.get_running_loop().time() - began_s < 3.0 + 1.0  # 3 s until the death is noticed
        await asyncio.sleep(3)
        assert world.leading.copies_missing == 0
        assert await world.get("f", entry=3) == CONTENT


async def test_the_first_copies_are_made_at_once_and_then_a_node_rests_so_that_users_keep_the_link() -> None:
    """Each copy takes a tenth of a second here, so at 30 % of the time three are made in a
    second."""

    async with World(5) as world:
        orders, began_s = world.node(5).files.orders, asyncio.get_running_loop().time()
        made: list[float] = []

        async def slow(source: NodeId, request: Copy) -> None:
            await asyncio.sleep(0.1)

        orders._copy_from = slow  # type: ignore[method-assign]
        for _ in range(40):
            await orders._rest()
            assert (await orders._copy(Copy(BLOCKS[0], 8 * UNIT, [world.node(1).id], world.term))).made
            made.append(asyncio.get_running_loop().time() - began_s)
        assert made[7] < 0.9  # nobody waits for the repair of a few
        assert 2.9 < (made[39] - made[19]) / (20 * 0.1) < 3.6


async def test_a_cluster_with_no_node_to_spare_says_what_is_missing_and_repairs_when_one_comes() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        lost = world.node(3)
        world.kill(lost)
        await asyncio.sleep(10)
        assert world.leading.copies_missing == 2
        answer = await asked(world)
        assert (answer.blocks, answer.copies, answer.bytes, answer.lost) == (2, 2, 0, [])
        lost.disk.flip(f"blocks/{BLOCKS[0][:2]}/{BLOCKS[0]}", 77)  # and its disk did not survive it well
        again = await world.restart(lost)
        await until(lambda: world.leading.copies_missing == 0)
        again.files.scrubber.begin()
        await asyncio.sleep(2)
        await repaired(world)
        assert (await asked(world)).nodes[2].rotten == 1
        assert world.leading.corrupt_blocks() == {world.node(3).id: 1}


@pytest.mark.slow
async def test_a_node_that_announced_its_stop_is_waited_for() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        stopped = victim_of(world, leader=False)
        world.kill(stopped, noticed_after_s=None)
        world.set_presence(stopped.id, "stopped")
        await asyncio.sleep(300)
        assert len(good(world, BLOCKS[0])) == 3
        answer = await asked(world)
        assert (answer.copies, answer.bytes, answer.waiting_for) == (2, 0, [stopped.name])
        world.now_ms += 300_000  # the machine's time goes on as well
        world.lead(world.living[-1].id)  # a new leader knows since when, and not what the stopped node has
        world.set_presence(world.leader or stopped.id, "present")
        await asyncio.sleep(200)
        assert len(good(world, BLOCKS[0])) == 3
        await asyncio.sleep(310)
        await repaired(world)


async def test_a_stopped_node_that_is_removed_is_not_waited_for_any_more() -> None:
    async with World(6) as world:
        stopped = world.node(6)
        world.kill(stopped, noticed_after_s=None)
        world.set_presence(stopped.id, "stopped")
        await asyncio.sleep(30)
        assert (await asked(world)).waiting_for == [stopped.name]
        world.machine.roster.set_voters(frozenset(node.id for node in world.living))
        world.apply(RemoveNode(stopped.id), coordinator.SYSTEM)
        await asyncio.sleep(1)
        assert (await asked(world)).waiting_for == []


async def test_with_two_copies_left_a_third_is_made_at_once_whoever_is_expected_back() -> None:
    async with World(7) as world:
        await world.put(CONTENT, "f")
        for node in [node for node in held(world, BLOCKS[0]) if node.id != world.leader][:2]:
            world.kill(node, noticed_after_s=None)
            world.set_presence(node.id, "stopped")
        await asyncio.sleep(5)
        assert [len(good(world, block)) for block in BLOCKS] == [3, 3]


async def test_only_blocks_that_nodes_report_are_held_back_when_a_version_is_made() -> None:
    async with World(5) as world:
        await world.put(b"small", "s")
        core = world.leading._repairing.core
        assert core._held_back == {}
        await world.put(CONTENT, "f")
        assert set(core._held_back) == set(BLOCKS)


@pytest.mark.slow
@pytest.mark.parametrize(("takes_s", "looks"), [(1, 23), (120, 6)], ids=["few", "millions"])
async def test_all_blocks_are_judged_again_but_that_takes_little_of_the_leaders_time(
    takes_s: int, looks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repair, "TICK_S", 5.0)  # hours pass
    monkeypatch.setattr(early_purge, "LOOK_S", 30.0)
    async with World(4) as world:
        core, loop = world.leading._repairing.core, asyncio.get_running_loop()
        touch_all, begun = core.touch_all, list[float]()

        def slow() -> None:
            begun.append(loop.time())
            loop._jump.now_s += takes_s  # type: ignore[attr-defined]
            touch_all()

        core.touch_all = slow
        await asyncio.sleep(4 * 3_600)
        assert len(begun) == looks


async def test_blocks_without_a_copy_are_named_with_their_files() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f", write_quorum=1)
        await world.put(CONTENT[:UNIT], "g")
        for node in held(world, BLOCKS[0]):
            path = f"blocks/{BLOCKS[0][:2]}/{BLOCKS[0]}"
            node.disk.flip(path, 5)
            assert not await node.blocks.verify(BLOCKS[0])
        await asyncio.sleep(10)
        answer = await asked(world)
        assert (answer.lost, answer.lost_blocks, answer.lost_files) == ([BLOCKS[0]], 1, ["f"])
        assert world.leading.lost() == [BLOCKS[0]]


# -- while it is repaired --------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("who", ["target", "leader"])
def test_whoever_dies_at_any_step_of_a_repair_there_are_four_copies_in_the_end(who: str) -> None:
    async def story(steps: Steps) -> None:
        async with World(7) as world:
            await world.put(CONTENT, "f")
            lost = victim_of(world, leader=False)
            begun = False

            def before(node: Node, doing: str, path: str) -> None:
                nonlocal begun
                begun = begun or doing == "sdfs.copy begins"
                if begun and node is not lost and steps.strikes(node, doing, path):
                    world.kill(node if who == "target" else world.nodes[world.leader or node.id])

            world.kill(lost)
            world.before = before
            await until(lambda: begun)
            await asyncio.sleep(20)
            world.before = None
            await repaired(world)
            assert await world.get("f", entry=4) == CONTENT

    strike_each(story, kind=True)


@pytest.mark.slow
async def test_the_leader_changes_in_the_middle_of_a_copy() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        world.kill(victim_of(world, leader=False))
        changed = False

        def before(node: Node, doing: str, path: str) -> None:
            nonlocal changed
            if doing == "write" and path.startswith("tmp/block") and not changed:
                changed = True
                world.lead(next(n.id for n in world.living if n.id != world.leader))

        world.before = before
        await repaired(world)
        assert changed
        await asyncio.sleep(60)
        assert [len(held(world, block)) for block in BLOCKS] == [4, 4]  # at worst there was a fifth for a while


async def test_a_rotten_source_is_not_copied_from_and_is_replaced_too() -> None:
    async with World(7) as world:
        await world.put(CONTENT, "f")
        lost, *others = held(world, BLOCKS[0])
        for node in others[:2]:
            node.disk.flip(f"blocks/{BLOCKS[0][:2]}/{BLOCKS[0]}", 4 * UNIT)
        world.kill(lost)
        for node in others[:2]:
            node.files.scrubber.begin()
        await repaired(world)
        assert await world.get("f", entry=3) == CONTENT


# -- a node comes back -----------------------------------------------------------------------------


async def test_a_source_that_is_busy_or_fails_is_passed_over() -> None:
    async with World(9) as world:
        await world.put(CONTENT, "f")
        await asyncio.sleep(5)
        first, *others = sorted(held(world, BLOCKS[0]), key=lambda node: node.id)
        world.lead(first.id)
        await asyncio.sleep(1)
        first.data._reads = world.config.reads_max  # by others, all the time
        for node in others[:2]:
            world.kill(node)
        await repaired(world)
        assert len(held(world, BLOCKS[0])) >= 4


async def test_a_node_whose_disk_hangs_is_said_to_and_its_copies_are_made_elsewhere() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        await asyncio.sleep(5)
        hung = victim_of(world, leader=False)
        never = asyncio.Event()

        async def space() -> Space:
            await never.wait()
            raise AssertionError

        hung.disk.space = space  # type: ignore[method-assign]
        await asyncio.sleep(60)
        assert "has not reported its blocks" in world.leading.disk_problems()[hung.id]
        assert len([node for node in held(world, BLOCKS[0]) if node is not hung]) == 4
        del hung.disk.space
        never.set()


@pytest.mark.slow
async def test_a_node_whose_disk_hung_before_the_leader_was_elected_is_said_to_and_takes_no_blocks() -> None:
    async with World(7) as world:

        async def space() -> Space:
            await asyncio.Event().wait()
            raise AssertionError

        hung = world.node(5)
        hung.disk.space = space  # type: ignore[method-assign]
        world.lead(world.node(2).id)
        await asyncio.sleep(20)
        assert world.leading.disk_problems() == {}  # it may have many blocks to report
        await asyncio.sleep(20)
        assert "has not reported its blocks" in world.leading.disk_problems()[hung.id]
        for number in range(5):
            assert hung.name not in (await world.put(CONTENT, f"f{number}")).replicas


@pytest.mark.slow
async def test_a_node_that_comes_back_is_counted_by_content_and_the_surplus_goes() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        lost = victim_of(world, leader=False)
        world.kill(lost)
        await repaired(world)
        await asyncio.sleep(5)
        await world.restart(lost)
        await until(lambda: len(good(world, BLOCKS[0])) == 5)
        await asyncio.sleep(5)
        assert [len(held(world, block)) for block in BLOCKS] == [5, 5]  # not at once: it may go again
        await asyncio.sleep(40)
        assert [len(held(world, block)) for block in BLOCKS] == [4, 4]
        assert [len(good(world, block)) for block in BLOCKS] == [4, 4]
        await at_rest(world)
        assert await world.get("f", entry=3) == CONTENT


@pytest.mark.slow
async def test_a_surplus_copy_stays_while_one_of_the_others_is_rotten() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        lost = victim_of(world, leader=False)
        world.kill(lost)
        await repaired(world)
        await world.restart(lost)
        await until(lambda: len(good(world, BLOCKS[0])) == 5)
        rotten = held(world, BLOCKS[0])[0]
        rotten.disk.flip(f"blocks/{BLOCKS[0][:2]}/{BLOCKS[0]}", 123)  # nobody has noticed
        for _ in range(600):
            await asyncio.sleep(0.1)
            assert len(good(world, BLOCKS[0])) >= 4
        await at_rest(world)
        assert len(good(world, BLOCKS[0])) == 4


@pytest.mark.parametrize("leaves", [False, True], ids=["dies", "leaves"])
async def test_a_surplus_copy_stays_when_one_of_the_others_goes_while_they_are_read_again(leaves: bool) -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        lost = victim_of(world, leader=False)
        world.kill(lost)
        await repaired(world)
        await world.restart(lost)
        await until(lambda: len(good(world, BLOCKS[0])) == 5)
        repair = world.leading._repairing
        verified, read = repair._verified, asyncio.Event()

        async def slowly(order: Trimming) -> bool:
            """One of them has a slow disk."""
            if order.block != BLOCKS[0] or read.is_set():
                return False
            assert await verified(order)
            going = next(world.nodes[node] for node in order.keep if node != world.leader)
            if leaves:
                leaving.append(asyncio.ensure_future(world.leading.drain(going.id)))
            else:
                world.kill(going)
            read.set()
            await asyncio.sleep(5)
            return True

        leaving: list[asyncio.Future[str]] = []
        orders: list[str] = []
        repair._verified = slowly
        await asyncio.wait_for(read.wait(), 60)
        world.before = lambda node, doing, path: orders.append(doing)
        await asyncio.sleep(10)
        await asyncio.gather(*leaving)
        assert "sdfs.drop begins" not in orders


async def _two_leaders_trim(world: World) -> int:
    """Five copies. An old leader decides to drop one, its order is late; a new one trims as well.
    The good copies left."""
    await world.put(CONTENT, "f")
    lost = victim_of(world, leader=False)
    world.kill(lost)
    await repaired(world)
    await world.restart(lost)
    await until(lambda: len(good(world, BLOCKS[0])) == 5)
    old_term = world.term
    world.lead(world.node(6).id)  # node 6 must not be the one that is dropped by the new leader and the old
    await asyncio.sleep(50)
    left = good(world, BLOCKS[0])
    assert len(left) == 4
    late = Peer(Actor(world.node(1).id, Role.NODE), node=world.node(1).id)
    for node in left[:1]:
        with contextlib.suppress(StaleTerm):
            await world.caller(node.id, late).call(DROP, Drop(BLOCKS[0], old_term), timeout_s=5)
    return len(good(world, BLOCKS[0]))


@pytest.mark.slow
async def test_a_deposed_leader_trims_nothing() -> None:
    async with World(6) as world:
        assert await _two_leaders_trim(world) == 4


@pytest.mark.slow
async def test_planted_a_node_that_does_not_look_at_the_term_loses_a_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Orders, "_check_term", lambda self, term: None)

    async with World(6) as world:
        assert await _two_leaders_trim(world) == 3


async def test_verifying_for_a_new_leader_makes_a_node_refuse_the_old_one() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        node = held(world, BLOCKS[0])[0]
        peer = Peer(Actor(world.node(1).id, Role.NODE), node=world.node(1).id)
        caller = world.caller(node.id, peer)
        newer = Term(world.term + 1)
        assert (await caller.call(HAVE_BLOCK, HaveBlock(BLOCKS[0], "", newer), timeout_s=5)).have
        with pytest.raises(StaleTerm):
            await caller.call(DROP, Drop(BLOCKS[0], world.term), timeout_s=5)
        with pytest.raises(StaleTerm):
            await caller.call(HAVE_BLOCK, HaveBlock(BLOCKS[0], "", world.term), timeout_s=5)


@pytest.mark.slow
async def test_a_leader_that_has_not_heard_from_everybody_drops_nothing_and_copies_only_after_a_while() -> None:
    async with World(6) as world:
        await world.put(CONTENT, "f")
        lost = victim_of(world, leader=False)
        world.kill(lost)
        await repaired(world)
        silent = next(n for n in world.living if n.id != world.leader and n not in held(world, BLOCKS[0]))

        async def refuse(leader: NodeId, page: object) -> None:
            raise Unavailable("not now")

        silent.data._reporter._report = refuse
        await world.restart(lost)
        world.lead(next(n.id for n in world.living if n is not silent and n.id != world.leader))
        await asyncio.sleep(100)
        assert world.leading.recovering
        assert len(held(world, BLOCKS[0])) == 5
        world.kill(held(world, BLOCKS[0])[0])
        world.kill(held(world, BLOCKS[0])[0])
        await repaired(world)  # all the same: copies are more urgent than knowing all


@pytest.mark.slow
async def test_a_node_that_has_what_it_is_ordered_to_copy_tells_the_leader_for_good() -> None:
    async with World(4) as world:
        await world.put(CONTENT, "f")
        await asyncio.sleep(30)
        # It sent the block wrongly once, and said that it is right after all before the leader
        # heard from who was sent it.
        world.leading._locator.lacks(BLOCKS[0], victim_of(world, leader=False).id)
        orders: list[str] = []
        world.before = lambda node, doing, path: orders.append(doing) if doing == "sdfs.copy begins" else None
        world.leading._repairing.touch([BLOCKS[0]])
        await asyncio.sleep(300)
        assert (len(orders), world.leading.copies_missing) == (1, 0)
