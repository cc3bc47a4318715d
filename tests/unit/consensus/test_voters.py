# Voters join and go, one at a time, with whole drivers.
from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotLeader
from idunno.base.ids import NodeId
from idunno.consensus.core.voters import encode_voters
from tests.unit.consensus.drivers import WAIT_S, Snapshotting, outcome, until


@pytest.mark.slow
async def test_voters_join_and_go_one_at_a_time_and_stay_so_after_a_restart() -> None:
    async with Snapshotting(voters=1, learners=2) as cluster:
        leader = await cluster.elected()
        await leader.propose(b"x", WAIT_S)
        one, two, three = (NodeId(f"n{i}") for i in (1, 2, 3))
        assert leader.voters == {one}
        await leader.change_voters([one, two], WAIT_S)
        await leader.change_voters([one, two, three], WAIT_S)
        await until(lambda: all(driver.voters == {one, two, three} for driver in cluster.drivers.values()))
        await cluster.kill(one)
        leader = await cluster.elected()
        assert leader.me in (two, three)
        await leader.propose(b"y", WAIT_S)  # the no-op of its term is committed: only then may voters change
        await leader.change_voters([two, three], WAIT_S)
        await cluster.fill(60)
        await cluster.start(one)
        await cluster.same(one)
        assert cluster.drivers[one].voters == {two, three}


async def test_a_leader_that_removes_itself_hands_over() -> None:
    async with Snapshotting() as cluster:
        leader = await cluster.elected()
        await leader.propose(b"x", WAIT_S)
        rest = leader.voters - {leader.me}
        await leader.change_voters(rest, WAIT_S)
        await until(lambda: not leader.is_leader)
        await until(lambda: (new := cluster.leader()) is not None and new.me in rest)
        await cluster.fill(3)
        await cluster.same(leader.me)


async def test_what_cannot_be_a_change_of_voters_is_refused_and_nothing_happens() -> None:
    async with Snapshotting() as cluster:
        leader = await cluster.elected()
        await leader.propose(b"x", WAIT_S)
        other = next(driver for driver in cluster.drivers.values() if driver is not leader)
        last = leader.last_index
        assert isinstance(await outcome(leader.change_voters([leader.me], WAIT_S)), Conflict)
        assert isinstance(await outcome(leader.change_voters([], WAIT_S)), Conflict)
        assert isinstance(await outcome(leader.change_voters(leader.voters, WAIT_S)), Conflict)
        assert isinstance(await outcome(other.change_voters([other.me], WAIT_S)), NotLeader)
        assert isinstance(await outcome(leader.propose(encode_voters([leader.me]), WAIT_S)), InvalidArgument)
        assert leader.last_index == last
