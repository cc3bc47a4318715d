"""Whole nodes in a cluster so large that its learners take turns."""

from __future__ import annotations

import asyncio

import pytest

from idunno.consensus.core.learner_turns import MEMBERS_MIN
from idunno.coordinator.api import MEMBERS, Members
from idunno.node import parts
from idunno.wire.calls import Lane
from tests.simulation.machine import Machine
from tests.simulation.scenario import Cluster, make, mixed
from tests.simulation.scenarios.support import node_of, tell
from tests.simulation.world import World
from tests.support.seeds import seeds

NODES = MEMBERS_MIN + 1


@pytest.mark.parametrize("seed", seeds(10))
def test_all_promises_hold_under_faults(seed: int) -> None:
    assert mixed(f"learners {seed}", nodes=NODES, seconds=12).done["submit"]


def test_a_read_through_a_learner_does_not_wait_for_its_turn() -> None:
    async def story(cluster: Cluster) -> None:
        world = cluster.world
        driver = node_of(await world.has_leader()).driver

        def lagging() -> list[Machine]:
            seen = driver.followers().items()
            return [world.machine(world.name(node)) for node, one in seen if one.deferred and one.match < driver.commit]

        async def read() -> None:
            await world.until(lagging, "a learner that lacks results", 60.0)
            learner, committed = lagging()[0], driver.commit
            machine = await world.inside(learner.name, lambda: node_of(learner).coordinator.read(0.05))
            assert machine.index >= committed

        for _ in range(10):
            await read()

    tell("reads through learners", story, nodes=NODES, jobs=True)


@pytest.mark.lengthy
def test_learners_replace_three_killed_voters_on_a_crowded_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parts, "slowdown", lambda *_: 5)

    async def story(cluster: Cluster) -> None:
        world = cluster.world
        await asyncio.sleep(3.0)
        leader = node_of(await world.has_leader())
        killed = [leader.me, *sorted(leader.driver.voters - {leader.me})[:2]]
        cluster.checkers.disturb(world.scheduler.now, world.scheduler.now + 10.0)
        world.kill(*map(world.name, killed))
        driver = node_of(await world.has_leader(2.0)).driver
        await world.until(lambda: driver.voters.isdisjoint(killed), "new voters", 90.0)
        assert len(driver.voters) == 7

    tell("voters of a large cluster", story, nodes=NODES, jobs=True)


def test_a_learner_has_the_present_marks_when_it_becomes_a_voter() -> None:
    async def story(cluster: Cluster) -> None:
        world = cluster.world
        await asyncio.sleep(2.0)
        leader = await world.has_leader()
        driver = node_of(leader).driver
        learner = next(node for node in map(node_of, world.machines) if node.me not in driver.voters)
        witness, synced = learner.vouching.witness, driver.durable[1]
        assert witness.mark(driver.me).index < synced
        await world.inside(leader.name, lambda: driver.change_voters({*driver.voters, learner.me}, 5.0))
        await world.until(lambda: learner.me in learner.driver.voters, "a new voter", 0.1)
        assert witness.mark(driver.me).index >= synced

    tell("marks of a new voter", story, nodes=NODES)


def test_the_states_of_members_need_no_connection_to_each_node() -> None:
    cluster = make("few connections", NODES, clients=0, gateways=True)

    async def story(world: World) -> None:
        await cluster.begin(jobs=False)
        await asyncio.sleep(2.0)
        machine = world.machines[-1]
        node = node_of(machine)
        await world.inside(machine.name, lambda: node.local.call(MEMBERS, Members(states_only=True), timeout_s=1.0))
        assert sum(lane is Lane.CALLS for _, lane in node.peers._lines) < NODES // 2

    cluster.world.run(story)
