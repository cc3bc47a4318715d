"""What the learners of a large cluster are sent, and when."""

from __future__ import annotations

import pytest

from idunno.base.ids import Index, NodeId
from idunno.consensus.core import events as e
from idunno.consensus.core.learner_turns import DEFERRED_MAX
from idunno.consensus.core.raft import Raft
from tests.unit.consensus.world import World

SOON_MS, TURN_MS = 150, 3_600


class Released(Raft):
    """A learner as in release 0.5.0, which expects no pauses."""

    def is_patient(self) -> bool:
        return False


def settled(voters: int = 7, learners: int = 9, maker: type[Raft] = Raft) -> tuple[World, NodeId]:
    world = World(voters, 1, learners=learners, maker=maker)
    leader = world.elect()
    world.run(1_000)
    world.sent.clear()
    return world, leader


def defer(world: World, leader: NodeId, entries: int = 1) -> None:
    world.step(leader, e.Propose((b"result",) * entries, deferrable=True))
    world.run(SOON_MS)


def behind(world: World) -> list[NodeId]:
    return [name for name, node in world.nodes.items() if len(node.applied) < len(world.chosen)]


@pytest.mark.parametrize(("maker", "messages"), [(Raft, 1), (Released, 6)])
def test_a_learner_gets_one_message_a_turn_and_keeps_its_leader(maker: type[Raft], messages: int) -> None:
    world, leader = settled(maker=maker)
    for _ in range(TURN_MS // SOON_MS):
        defer(world, leader)
        assert {world.core(name).leader for name in world.learners} == {leader}
    assert {sum(to == name for _, to, _ in world.sent) for name in world.learners} == {messages}
    world.run(2 * TURN_MS)
    assert behind(world) == []


def test_an_urgent_entry_reaches_all_at_once() -> None:
    world, leader = settled()
    defer(world, leader)
    assert behind(world)
    world.propose(leader, b"a key is revoked")
    world.run(SOON_MS)
    assert behind(world) == []


def test_only_the_learner_that_reads_is_hurried() -> None:
    world, leader = settled()
    defer(world, leader)
    reader = behind(world)[0]
    world.step(leader, e.Hurry(reader))
    world.run(SOON_MS // 2)
    assert reader not in behind(world)
    assert behind(world)


def test_many_entries_do_not_wait() -> None:
    world, leader = settled()
    defer(world, leader, DEFERRED_MAX + 1)
    assert set(world.core(leader).copies()) == {Index(len(world.chosen))}


@pytest.mark.parametrize(("voters", "learners"), [(7, 8), (5, 11)])
def test_no_turns_in_a_small_cluster_or_where_copies_need_learners(voters: int, learners: int) -> None:
    world, leader = settled(voters, learners)
    defer(world, leader)
    assert behind(world) == []


def test_a_new_voter_takes_no_turns() -> None:
    world, leader = settled()
    assert world.change_voters(leader, [*world.voters, world.learners[0]])
    for _ in range(3):
        defer(world, leader)
        assert world.learners[0] not in behind(world)


def test_only_a_missed_turn_counts_as_silence() -> None:
    world, leader = settled()
    frozen = world.learners[0]
    world.freeze(frozen)
    world.run(2 * TURN_MS)
    assert [name for name, p in world.core(leader).peers.items() if p.unanswered > 2] == [frozen]
