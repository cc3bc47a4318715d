# Full disks and a trash: what is deleted makes room for puts without anybody emptying anything, and
# nothing goes for no gain.
from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from idunno.base.errors import Exhausted
from idunno.coordinator.state_machine.schema.commands import AbortPut, BeginPut
from idunno.sdfs.client.file_client import source_of
from idunno.sdfs.core import purge_plan
from idunno.sdfs.leader import expiry
from idunno.sdfs.store import sweep
from tests.unit.sdfs.world import CONFIG, MB, OTHER, USER, Node, World, content_of, until

pytestmark = pytest.mark.virtual_time

FLOOR = 20 * MB
FULL = replace(CONFIG, floor_bytes=FLOOR)


@pytest.fixture(autouse=True)
def small_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(purge_plan, "ROOM_BYTES", 3 * MB)
    monkeypatch.setattr(purge_plan, "SPARE_BYTES", MB)


def world_of(size: int) -> World:
    return World(size, config=FULL, capacity_bytes=1000 * MB)


async def put(world: World, names: list[str]) -> None:
    """Files of 2 MB each, that differ."""
    for name in names:
        await world.put(content_of(2 * MB, int.from_bytes(name.encode(), "big")), name)


async def delete(world: World, names: list[str]) -> None:
    for name in names:
        await world.client().delete(name)


async def fill(world: World, count: int, free: int) -> None:
    """So many files, one after the other deleted, and disks on which then so much is free."""
    names = [f"old/{number}" for number in range(count)]
    await put(world, names)
    await delete(world, names)
    leave(free, *world.living)


def leave(free: int, *nodes: Node) -> None:
    for node in nodes:
        node.disk.capacity_bytes = node.disk.used_bytes + free


def left(world: World) -> list[str]:
    return [entry.name for entry in world.machine.namespace.trash.entries.values()]


@pytest.mark.slow
async def test_on_disks_full_to_the_last_byte_a_delete_frees_them_and_the_next_put_goes() -> None:
    async with world_of(4) as world:
        for name, seed in (("a", 1), ("b", 2)):
            await world.put(content_of(9 * MB, seed), name)
        leave(0, *world.living)
        await asyncio.sleep(30)
        with pytest.raises(
            Exhausted, match=r"free.*delete files, keep fewer versions \(`idunno retain`\), empty the trash"
        ):
            await world.put(content_of(6 * MB, 3), "c")
        await world.client().delete("a")
        await until(lambda: all(len(node.blocks) == 2 for node in world.living))
        assert all(node.disk.capacity_bytes - node.disk.used_bytes >= 9 * MB for node in world.living)
        assert await world.get("b") == content_of(9 * MB, 2)

        for node in world.living:
            node.disk.capacity_bytes += FLOOR
        await asyncio.sleep(15)
        assert (await world.put(content_of(6 * MB, 3), "c")).copies == 4


@pytest.mark.slow
async def test_disks_full_of_files_get_room_by_what_is_deleted_and_no_more_goes_than_that_takes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(expiry, "VERSIONS_MAX", 1)
    monkeypatch.setattr(sweep, "GATHER_S", 11.0)  # the space comes late

    async with world_of(4) as world:
        await fill(world, 6, FLOOR)
        await until(lambda: len(left(world)) < 6)
        await asyncio.sleep(0.1)
        assert left(world) == [f"old/{number}" for number in range(2, 6)]  # two commands, one after the other
        await asyncio.sleep(7)
        world.lead(world.node(2).id)  # who knows nothing of what the first one purged, but waits for what nodes say
        await asyncio.sleep(600)
        assert left(world) == [f"old/{number}" for number in range(2, 6)]
        assert (await world.put(content_of(3 * MB, 3), "new")).copies == 4


@pytest.mark.slow
async def test_what_cannot_make_room_stays_until_it_adds_up() -> None:
    async with world_of(1) as world:  # a laptop, whose other data leaves it below the floor
        await put(world, ["one", "more"])
        await fill(world, 2, FLOOR - 5 * MB)
        await asyncio.sleep(600)
        assert len(left(world)) == 2
        await delete(world, ["one", "more"])
        await until(lambda: not left(world))

    async with world_of(4) as world:
        await fill(world, 3, 2 * FLOOR)
        await asyncio.sleep(60)
        for free, for_s in ((0, 9), (FLOOR // 2, 25)):  # another program's file
            leave(free, world.node(3))
            await asyncio.sleep(for_s)
            leave(2 * FLOOR, world.node(3))
            await asyncio.sleep(60)
        assert len(left(world)) == 3


@pytest.mark.slow
async def test_who_names_a_size_costs_nobody_his_trash() -> None:
    async with world_of(4) as world:
        await fill(world, 10, FLOOR + 10 * MB)
        await asyncio.sleep(60)
        with pytest.raises(Exhausted, match="trash empty"):
            await world.client(OTHER).put(source_of(content_of(5_000)), "b", size=29 * MB)
        await asyncio.sleep(60)
        assert len(left(world)) == 10


@pytest.mark.slow
async def test_a_full_node_costs_no_trash_while_others_have_room_or_one_of_them_is_expected_back() -> None:
    async with world_of(5) as world:
        await fill(world, 3, 2 * FLOOR)
        leave(0, world.node(5))
        away = world.node(4).id
        await asyncio.sleep(300)
        world.set_presence(away, "stopped")
        await asyncio.sleep(300)
        world.set_presence(away, "present")
        await asyncio.sleep(300)
        assert len(left(world)) == 3
        world.set_presence(away, "failed")
        await until(lambda: len(left(world)) < 3)


@pytest.mark.slow
async def test_a_leader_that_lacks_a_report_purges_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    async with world_of(5) as world:
        await fill(world, 3, 2 * FLOOR)
        silent, leader = world.node(5), world.node(2).id
        with monkeypatch.context() as patched:  # it is present, and tells the new leader nothing
            patched.setattr(silent.data, "leader_changed", lambda *_: None)
            world.lead(leader)
        leave(0, *world.living)
        await asyncio.sleep(300)
        assert world.leading.recovering
        assert len(left(world)) == 3
        silent.data.leader_changed(leader, world.term)
        await until(lambda: not left(world))


@pytest.mark.slow
async def test_a_node_without_hope_costs_no_trash_when_another_can_get_room() -> None:
    async with world_of(5) as world:
        hopeless, near = world.node(4), world.node(5)
        for full, open_, names in ((near, hopeless, ["a", "b", "c"]), (hopeless, near, ["d", "e", "f"])):
            leave(0, full)
            leave(500 * MB, open_)
            await asyncio.sleep(11)
            await put(world, names)
            await delete(world, names)
        leave(0, hopeless)
        leave(FLOOR, near)
        await asyncio.sleep(300)
        assert left(world) == ["a", "b", "c", "f"]


async def test_a_small_file_stays_though_a_large_one_ends_like_it() -> None:
    async with world_of(1) as world:
        end = content_of(100, 1)
        await world.put(content_of(8 * MB) + end, "large")
        await world.put(end, "small")
        await world.client().delete("small")
        leave(MB, *world.living)
        await asyncio.sleep(60)
        assert left(world) == ["small"]


async def test_nothing_goes_while_an_old_put_keeps_nodes_from_removing_blocks() -> None:
    async with world_of(2) as world:
        world.apply(BeginPut("put-1", "long"), USER, "put-1")
        for presence in ("stopped", "present"):
            world.set_presence(world.node(2).id, presence)
        await fill(world, 3, FLOOR)
        await asyncio.sleep(300)
        assert len(left(world)) == 3
        world.apply(AbortPut("put-1", "given up"), USER)
        await until(lambda: len(left(world)) == 1)
