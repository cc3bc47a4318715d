"""Which folders a node removes, and the helper's part in the lease."""

import asyncio
import signal
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import NoQuorum
from idunno.base.tasks import kill_process, start_process
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord, VolumeTable
from idunno.sandbox.volumes.layout import RELEASED
from idunno.worker.volumes.folders import Epoch, VolumeFolder
from idunno.worker.volumes.helper import helper_for
from idunno.worker.volumes.holder import Holder
from idunno.worker.volumes.holding import HolderNode, lease_clock_s

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
EPOCH = Epoch("a.b", 7, 1)
ARRIVED = VolumeTable([VolumeRecord("a.b", 7, 2, "other", is_open=True)])


@pytest.mark.parametrize(
    ("table", "cluster", "released", "stays"),
    [
        (VolumeTable(deleted=[7]), "ours", "", False),
        (ARRIVED, "ours", "1", False),
        (ARRIVED, "ours", "", True),
        (ARRIVED, "restored", "1", True),
        (VolumeTable(), "ours", "1", True),
        (VolumeTable([VolumeRecord("a.b", 7, 2, "other")]), "ours", "1", True),
        (VolumeTable([VolumeRecord("a.b", 8, 2, "other", is_open=True)]), "ours", "1", True),
    ],
)
async def test_a_folder_goes_only_after_a_deletion_or_a_finished_move(tmp_path, table, cluster, released, stays):
    folder = VolumeFolder(tmp_path, EPOCH)
    await folder.create("ours", None, in_container=False)
    await folder.set_mark(RELEASED, released)
    machine = SimpleNamespace(volumes=table, roster=SimpleNamespace(cluster=cluster), is_lost=lambda record: False)
    log = SimpleNamespace(machine=machine, read=AsyncMock(side_effect=[NoQuorum("cut off"), machine]))
    holder = Holder(HolderNode("me", log, None, tmp_path, int))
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
