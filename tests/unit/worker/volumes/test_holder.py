"""Which folders a node removes, when a process may start, and the node's helper."""

import asyncio
import signal
from asyncio.subprocess import PIPE
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import uvloop

from idunno.base.errors import NoQuorum
from idunno.base.tasks import kill_process, start_process
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord, VolumeTable
from idunno.sandbox.volumes.layout import RELEASED
from idunno.worker.storage.helper import Helper, helper_for
from idunno.worker.volumes.folders import Epoch, VolumeFolder
from idunno.worker.volumes.held import MISSING, HeldVolume
from idunno.worker.volumes.holder import Holder
from idunno.worker.volumes.holding import HolderNode, Holding, lease_clock_s

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
EPOCH = Epoch("a.b", 7, 1)
ARRIVED = VolumeTable([VolumeRecord("a.b", 7, 2, "other", is_open=True)])


@pytest.mark.parametrize(
    ("table", "cluster", "released", "stays"),
    [
        (VolumeTable(deleted=[7]), "ours", False, False),
        (ARRIVED, "ours", True, False),
        (ARRIVED, "ours", False, True),
        (ARRIVED, "restored", True, True),
        (VolumeTable(), "ours", True, True),
        (VolumeTable([VolumeRecord("a.b", 7, 2, "other")]), "ours", True, True),
        (VolumeTable([VolumeRecord("a.b", 8, 2, "other", is_open=True)]), "ours", True, True),
    ],
)
async def test_a_folder_goes_only_after_a_deletion_or_a_finished_move(tmp_path, table, cluster, released, stays):
    folder = VolumeFolder(tmp_path, EPOCH)
    await folder.create("ours", None, in_container=False)
    if released:
        await folder.add_mark(RELEASED)
    machine = SimpleNamespace(volumes=table, roster=SimpleNamespace(cluster=cluster), is_lost=lambda record: False)
    log = SimpleNamespace(machine=machine, read=AsyncMock(side_effect=[NoQuorum("cut off"), machine]))
    holder = Holder(HolderNode("me", log, None, tmp_path, int, None, {}))
    await holder.close()
    with pytest.raises(NoQuorum):
        await holder.sweep(EPOCH)
    assert await folder.exists()
    await holder.sweep(EPOCH)
    assert list(tmp_path.iterdir()) == [folder.path] * stays


async def test_a_restored_cluster_that_repeats_an_epoch_overwrites_nothing(tmp_path):
    folder = VolumeFolder(tmp_path, EPOCH)
    await folder.create("ours", None, in_container=False)
    (folder.files / "rows").touch()
    await folder.create("restored", None, in_container=False)
    assert not any(folder.files.iterdir())
    assert any(tmp_path.glob("*.kept-*/files/rows"))


async def test_the_helper_ends_the_process_when_a_hanging_node_renews_no_lease(tmp_path):
    process = await start_process("cat")
    try:
        async with helper_for(tmp_path) as helper:
            await helper.send("watch", process.pid, lease_clock_s())
            assert await asyncio.wait_for(process.wait(), 60) == -signal.SIGKILL
    finally:
        kill_process(process)
        await process.communicate()


async def test_no_process_starts_while_the_log_says_that_the_folder_is_missing(tmp_path):
    await VolumeFolder(tmp_path, EPOCH).create("ours", None, in_container=False)
    machine = SimpleNamespace(
        volumes=VolumeTable([VolumeRecord(*EPOCH, "me", is_open=True, is_missing=True)]),
        roster=SimpleNamespace(cluster="ours"),
        configs=SimpleNamespace(of=lambda model: SimpleNamespace(volume_limit=1)),
        is_lost=lambda record: False,
        volume_versions=lambda model: [SimpleNamespace(version=1)],
    )
    has_proposed = asyncio.Event()

    async def propose(command, **options):
        has_proposed.set()
        raise NoQuorum("cut off")

    holding = Holding(
        HolderNode("me", SimpleNamespace(machine=machine, propose=propose), None, tmp_path, int, None, {}), EPOCH
    )
    holding.lease_ends_s = lease_clock_s() + 600
    volume = HeldVolume(holding)
    await has_proposed.wait()
    await volume.close()
    assert volume.obstacle(1) == MISSING


def test_a_download_may_reuse_its_buffer_while_the_helper_is_behind():
    async def pass_on():
        process = await start_process("cat", stderr=PIPE)
        helper, buffer = Helper(process), bytearray(len(pieces[0]))
        reading = asyncio.create_task(helper.read(len(pieces) * len(buffer)))
        for piece in pieces:
            buffer[:] = piece
            await helper.write(memoryview(buffer))
        helper.end_input()
        received = await reading
        await process.communicate()
        return received

    pieces = [bytes([number]) * 20_000 for number in range(200)]
    is_intact = uvloop.run(pass_on()) == b"".join(pieces)
    assert is_intact
