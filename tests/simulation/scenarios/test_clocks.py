# Clocks that are years wrong, in whole clusters: what is stamped, and what stays in the trash.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from idunno.client.connection.base import new_request
from idunno.coordinator.clock import HOLD_MS
from idunno.coordinator.state_machine.schema.commands import DeleteFile, PutSmall, SetTimeBack
from idunno.coordinator.state_machine.state.block_checks import small_block
from idunno.wire.calls import Actor, Role
from tests.simulation.machine import Machine
from tests.simulation.scenario import Cluster
from tests.simulation.scenarios.support import lead, node_of, put, tell

YEARS_MS = 10 * 365 * 86_400_000
NEAR_MS = 1_500


async def propose(cluster: Cluster, command: DeleteFile | PutSmall | SetTimeBack) -> None:
    leader = await cluster.world.has_leader()
    coordinator = node_of(leader).coordinator

    async def work() -> None:
        actor = Actor("root", Role.ADMIN)
        await coordinator.propose(command, actor=actor, request=new_request(), timeout_s=10.0)

    await cluster.world.inside(leader.name, work)


async def throw_away(cluster: Cluster) -> None:
    """A file that no client watches lies in the trash."""
    await propose(cluster, PutSmall("p", "gone", small_block(b"x").block, b"x"))
    await propose(cluster, DeleteFile("gone"))


def told_by(machine: Machine) -> Callable[[], Coroutine[Any, Any, str]]:
    async def work() -> str:
        return node_of(machine).clocks.problem()

    return work


async def stamp(cluster: Cluster, name: str) -> int:
    """Put a file; by how much its time is wrong, in ms."""
    assert await put(cluster, name, 10) == 1
    machine = await cluster.world.has_leader()
    return node_of(machine).machine.namespace.latest(name).created_ms - machine._true_ms()


def test_a_leader_that_is_years_ahead_for_seconds_changes_no_time() -> None:
    async def story(cluster: Cluster) -> None:
        world = cluster.world
        await throw_away(cluster)
        leader = await world.has_leader()
        leader.skew_ms += YEARS_MS
        await asyncio.sleep(3)
        assert abs(await stamp(cluster, "meanwhile")) < NEAR_MS
        wrong = node_of(leader).membership.view()
        assert [m.name for m in wrong if "3,650 days ahead of the others'" in m.problem] == [leader.name]
        next_one = next(machine for machine in world.machines if machine is not leader)
        await lead(world, next_one)
        assert abs(await stamp(cluster, "after an election")) < NEAR_MS
        await lead(world, leader)
        await asyncio.sleep(HOLD_MS / 1000 + 5)  # and it may stay wrong
        assert abs(await stamp(cluster, "much later")) < NEAR_MS
        assert node_of(leader).machine.namespace.trash.of("gone")

    tell("a leader years ahead", story, nodes=3)


def test_clocks_that_are_wrong_together_empty_no_trash_and_are_mended() -> None:
    async def story(cluster: Cluster) -> None:
        world = cluster.world

        def set_clocks(by_ms: int) -> None:
            for machine in world.machines:
                machine.skew_ms += by_ms

        def ahead(machine: Machine) -> int:
            return node_of(machine).machine.now_ms - machine._true_ms()

        await throw_away(cluster)
        set_clocks(YEARS_MS)
        await asyncio.sleep(5)
        leader = await world.has_leader()
        told = await world.inside(leader.name, told_by(leader))
        assert "were set 3,650 days ahead" in told
        await asyncio.sleep(2 * HOLD_MS / 1000)  # the leader looks for what expires each minute
        assert await stamp(cluster, "wrong") > YEARS_MS - NEAR_MS
        set_clocks(-YEARS_MS)
        await asyncio.sleep(5)
        leader = await world.has_leader()
        assert "`idunno clock --fix`" in node_of(leader).clocks.problem()
        await propose(cluster, SetTimeBack(leader._true_ms()))
        assert abs(await stamp(cluster, "right")) < NEAR_MS
        await asyncio.sleep(2)
        assert all(abs(ahead(machine)) < 10_000 for machine in world.machines)
        assert node_of(leader).clocks.problem() == ""
        trash = node_of(leader).machine.namespace.trash
        assert trash.of("gone")

    tell("clocks wrong together", story, nodes=3)
