# A node whose disk fails, fills or hangs while its process lives must not stop the others.
from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from idunno.base.errors import Exhausted
from idunno.coordinator.api import TAKE_BACKUP, BackupTaken, TakeBackup
from idunno.sdfs.client.file_client import source_of
from idunno.sdfs.core.api import PutResponse
from idunno.sdfs.core.block_id import block_id
from tests.simulation.scenario import make
from tests.simulation.world import World
from tests.support.seeds import share

FORGIVEN_S = 25.0
"""A leader that hangs is deposed after 10 s, and failed after 10 more."""


def test_small_files_leave_room_for_what_frees_it() -> None:
    """With full disks no snapshot could be taken, so nothing would ever be removed."""
    cluster = make("disks that fill up", 3, clients=1)
    for machine in cluster.world.machines:
        machine.config = replace(machine.config, disk_reserve_bytes=40_000_000)

    async def story(world: World) -> None:
        world.start()
        await world.has_leader()
        await world.add_admin()
        client = cluster.clients[0]
        await client.inside(lambda: client.files.put(source_of(bytes(3_000_000)), "kept", timeout_s=10.0))
        capacity = world.machines[0].disk.capacity_bytes
        for machine in world.machines[1:]:
            machine.disk.capacity_bytes = machine.disk.used + 500_000
        await asyncio.sleep(15)  # they report once in 10 s
        with pytest.raises(Exhausted, match="the disks of n2, n3 are nearly full"):
            await client.inside(lambda: client.files.put(source_of(b"more"), "more", timeout_s=10.0))
        await client.inside(lambda: client.files.delete("kept"))  # what frees space is done
        world.machines[1].disk.capacity_bytes = capacity
        await asyncio.sleep(15)  # one full disk of three stops nobody
        await client.inside(lambda: client.files.put(source_of(b"more"), "more", timeout_s=10.0))

    cluster.world.run(story, limit_s=600)


def test_with_all_disks_full_a_leader_that_dies_is_replaced_and_files_can_be_deleted() -> None:
    cluster = make("all disks are full and the leader dies", 3, clients=1)

    async def story(world: World) -> None:
        world.start()
        leader = await world.has_leader()
        await world.add_admin()
        client = cluster.clients[0]
        await client.inside(lambda: client.files.put(source_of(b"x" * 100), "kept", timeout_s=10.0))
        for machine in world.machines:
            machine.disk.capacity_bytes = machine.disk.used
        world.kill(leader.name)
        await world.until(lambda: world.leader() not in (None, leader), "another leader")
        await client.inside(lambda: client.files.delete("kept"))

    cluster.world.run(story, limit_s=600)


def test_nodes_that_are_killed_start_again_on_full_disks_and_files_can_be_deleted() -> None:
    cluster = make("all disks are full and all nodes are killed", 3, clients=1)

    async def story(world: World) -> None:
        world.start()
        await world.has_leader()
        await world.add_admin()
        client = cluster.clients[0]
        await client.inside(lambda: client.files.put(source_of(b"x" * 100), "kept", timeout_s=10.0))
        for machine in world.machines:
            machine.disk.capacity_bytes = machine.disk.used
        world.kill(*(machine.name for machine in world.machines))
        world.start()
        await world.has_leader()
        await client.inside(lambda: client.files.delete("kept"))

    cluster.world.run(story, limit_s=600)


def test_a_backup_has_what_is_rotten_on_the_node_that_makes_it() -> None:
    cluster = make("a backup beside rot", 3, clients=1)
    content = b"two others have it" * 9

    async def story(world: World) -> None:
        world.start()
        await world.has_leader()
        await world.add_admin()
        client = cluster.clients[0]
        await client.inside(lambda: client.files.put(source_of(content), "f", timeout_s=10.0))
        await asyncio.sleep(2)
        for machine in world.machines[:2]:
            small = machine.node.small  # type: ignore[union-attr]
            await world.inside(machine.name, small.flush)
            segment, offset, _ = small._places[bytes.fromhex(block_id(content))]
            machine.disk.rot(f"small/{segment:010}.seg", offset + 3)

        async def take() -> BackupTaken:
            async with client.session.caller().open(TAKE_BACKUP, TakeBackup(False), timeout_s=60.0) as stream:
                while await stream.receive() is not None:
                    pass
                return await stream.response()

        for _ in range(6):  # through one node or another
            assert (await client.inside(take)).smalls_missing == 0

    cluster.world.run(story, limit_s=600)


@pytest.mark.parametrize("who", ["leader", "follower"])
@pytest.mark.parametrize("how", ["fails", "hangs"])
def test_one_bad_disk_of_three_stops_nobody_for_long(who: str, how: str) -> None:
    cluster = make(f"the disk of a {who} {how}", 3, clients=1)
    bad_s = share(300)

    async def story(world: World) -> None:
        world.start()
        leader = await world.has_leader()
        await world.add_admin()
        client = cluster.clients[0]

        async def put(name: str) -> PutResponse:
            async def asked() -> PutResponse:
                return await client.files.put(source_of(b"what matters"), name, timeout_s=FORGIVEN_S)

            return await client.inside(asked)

        assert (await put("before")).copies == 3
        bad = next(machine for machine in world.machines if (machine is leader) == (who == "leader"))
        if how == "hangs":
            bad.disk.stalled_until = world.scheduler.now + bad_s
        else:
            bad.disk.refuse.update(dict.fromkeys(("write", "sync", "replace"), "Input/output error"))
        assert (await put("meanwhile")).copies == 2
        began_s = world.scheduler.now
        assert (await put("and then")).degraded
        assert world.scheduler.now - began_s < 1.0
        bad.disk.refuse.clear()
        await asyncio.sleep(bad_s + 30)  # the disk is well again, and the node has the log
        assert (await put("afterwards")).copies == 3

    cluster.world.run(story, limit_s=600)
