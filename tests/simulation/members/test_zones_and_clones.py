# Voters follow the zones, and a copy of a running node does not replace it.
from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from idunno.features.doctor.core.findings import of_zones
from idunno.node.members.clones import LISTED_S, CloneGuard
from idunno.node.node import Node
from tests.simulation.fakes.disk import Inode
from tests.simulation.machine import Machine
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import put
from tests.simulation.world import World


def node_of(machine: Machine | None) -> Node:
    assert machine is not None
    assert machine.node is not None
    return machine.node


async def voters_are_in(world: World, zones: str, within_s: float = 30.0) -> None:
    def found() -> str:
        return "".join(sorted(world.by_id[voter].config.zone for voter in node_of(world.leader()).driver.voters))

    await world.until(lambda: world.leader() and found() == zones, f"voters in the zones {zones}", within_s)


def test_voters_follow_new_zones_and_survive_the_loss_of_one() -> None:
    async def story(world: World) -> None:
        await cluster.begin(jobs=False)
        cluster.faults.lasts(120.0, lambda: None, world.machines)
        levels = []
        for machine, zone in [*zip(world.machines, "aabb", strict=True), (world.machines[3], "c")]:
            await world.stop(machine.name)
            machine.config = replace(machine.config, zone=zone)
            world.start(machine.name)
            await asyncio.sleep(5)
            levels += [finding.level for finding in of_zones(node_of(machine).machine.roster.nodes())]
        await voters_are_in(world, "abc")
        assert levels[-2:] == ["warning", "ok"]
        world.lose_power("n1", "n2")
        await world.has_leader()
        await asyncio.sleep(10)
        assert await put(cluster, "without-a", 2_000) == 1
        world.start()
        await cluster.end()

    cluster = make("zones", 4)
    cluster.world.run(story)


def test_a_zone_that_returns_gets_its_voter_back() -> None:
    async def story(world: World) -> None:
        for machine, zone in zip(world.machines, "aabc", strict=True):
            machine.config = replace(machine.config, zone=zone)
        world.start()
        await voters_are_in(world, "abc")
        world.lose_power("n4")
        await voters_are_in(world, "aab", 90)
        world.start()
        await voters_are_in(world, "abc")

    World("a zone returns", 4).run(story)


def clone(world: World, original: Machine, image: dict[str, Inode], address: str = "10.0.0.99") -> Machine:
    copy = world.new_machine()
    copy.id, copy.certificate, copy.config = original.id, original.certificate, original.config
    copy.moves(address)
    copy.disk.directories.update(original.disk.directories)
    copy.disk.restore(image)
    world.machines.append(copy)
    return copy


async def is_member(world: World, machine: Machine) -> None:
    def is_listed() -> bool:
        record = node_of(world.leader()).machine.roster.find(machine.id)
        return record is not None and (record.address, record.boot) == (machine.config.address, machine.boot)

    await world.until(lambda: world.leader() and is_listed(), f"{machine.name} is the member")


async def start_a_copy(world: World, how: str) -> tuple[Machine, Machine]:
    world.start()
    await asyncio.sleep(5)
    original = await world.has_leader()
    image, address = original.disk.image(), "10.0.0.99"
    if how == "the old machine returns":
        address = original.address
        world.kill(original.name)
        original.moves("10.0.0.50")
        world.start(original.name)
        await is_member(world, original)
    copy, boot = clone(world, original, image, address), original.boot
    if how == "it advertises the original":
        copy.config = replace(copy.config, advertise=original.config.address)
    if how == "it cannot reach the original":
        world.partition([copy.name], [original.name])
    for _ in range(3):  # its boot number grows with each start
        world.start(copy.name)
        await world.until(lambda: not copy.running, "the copy exits", 10)
    assert original.boot == boot
    await is_member(world, original)
    return original, copy


@pytest.mark.parametrize(
    "how", ["fresh", "the old machine returns", "it advertises the original", "it cannot reach the original"]
)
def test_a_copy_exits_and_is_reported_for_a_while(how: str) -> None:
    async def story(world: World) -> None:
        original, copy = await start_a_copy(world, how)
        other = next(one for one in world.machines if one is not original)

        async def refused() -> dict[str, str]:
            return node_of(other).clones.refused()

        assert await world.inside(other.name, refused) == {original.name: copy.config.address}
        world.freeze()
        await asyncio.sleep(LISTED_S)
        world.thaw()
        assert await world.inside(other.name, refused) == {}

    World(how, 3).run(story, limit_s=2 * LISTED_S)


def test_a_copy_is_the_node_once_the_original_is_gone() -> None:
    async def story(world: World) -> None:
        original, copy = await start_a_copy(world, "fresh")
        world.lose_power(original.name)
        world.start(copy.name)
        await is_member(world, copy)
        world.start(original.name)
        await world.until(lambda: not original.running, "the former original exits", 10)

    World("moved", 3).run(story)


def test_without_the_check_the_copy_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CloneGuard, "check", lambda *_: asyncio.sleep(0, ""))
    with pytest.raises(AssertionError, match="the copy exits"):
        World("fresh", 3).run(lambda world: start_a_copy(world, "fresh"))
