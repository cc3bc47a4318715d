"""The connection to a secondary, its distance, and the folders on both sides of a promotion."""

import asyncio
import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from idunno.base.errors import Unavailable
from idunno.coordinator.state_machine.schema.volumes import VolumeCopy, VolumeRecord, VolumeTable
from idunno.sandbox.volumes.layout import FIXED_PATHS, PARTIAL_STORES
from idunno.wire.listening.shared_port import STREAM_MARK, SharedPort
from idunno.worker.secondaries import folders, links, surroundings
from idunno.worker.secondaries.choosing import ROUND_TRIP_MAX_S
from idunno.worker.volumes.folders import Epoch, VolumeFolder, epochs_in
from idunno.worker.volumes.holder import Holder
from idunno.worker.volumes.holding import HolderNode
from idunno.worker.volumes.kills import Kills

pytestmark = pytest.mark.real_time
OLD, NEW = Epoch("a.b", 7, 1), Epoch("a.b", 7, 2)
PROMOTED = VolumeRecord(*NEW, "other", is_open=True, promoted_epochs=(1,), unpaired_ms=500)


async def test_a_token_admits_one_connection_and_leaves_its_data_unread():
    loop, entrance, taken = asyncio.get_running_loop(), links.Entrance(), asyncio.Queue()
    port = SharedPort(AsyncMock(), {STREAM_MARK: entrance.enter}, 30, 10)
    token, _ = entrance.expect(taken.put_nowait), entrance.expect(taken.put_nowait)
    async with await loop.create_server(lambda: port, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with await links.dial(address, token + b"data"), await taken.get() as link:
            assert await loop.sock_recv(link, 10) == b"data"
        for refused in (token, bytes(links.TOKEN_BYTES)):
            with await links.dial(address, refused) as link:
                assert await loop.sock_recv(link, 1) == b""
        await entrance.close()
    assert taken.empty()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(Unavailable):
            await links.dial(f"127.0.0.1:{closed.getsockname()[1]}", token)


@pytest.mark.parametrize(
    ("echoes_s", "is_near"), [([0.2, 0.05, 0.3, 0.001], True), ([0.02] * 100, False), ([0.02, None], True)]
)
async def test_only_a_node_whose_fastest_echo_is_slow_counts_as_far(monkeypatch, echoes_s, is_near):
    clock, echoes = SimpleNamespace(now_s=0.0), iter(echoes_s)

    async def call(*arguments, timeout_s):
        if (took_s := next(echoes)) is None:
            raise Unavailable("it is down")
        clock.now_s += took_s

    monkeypatch.setattr(surroundings, "time", SimpleNamespace(perf_counter=lambda: clock.now_s))
    peers = Mock(to=lambda node: Mock(call=call))
    round_trip_s = await surroundings.Surroundings(peers, "", Mock()).measure(Mock(presence="present"))
    assert (round_trip_s <= ROUND_TRIP_MAX_S) == is_near


@pytest.mark.parametrize("is_yielded", [False, True])
async def test_only_the_sealed_folder_of_the_promoted_pairing_becomes_the_volume(tmp_path, is_yielded):
    received, volume = folders.SecondaryFolder(tmp_path, OLD), VolumeFolder(tmp_path, NEW)
    await received.begin("ours", [PARTIAL_STORES])
    (received.files / "rows").touch()
    await received.seal(3)
    await received.note_handover(is_yielded=is_yielded)
    await folders.take_over(volume, NEW, 4)
    assert not epochs_in(tmp_path)

    for _ in range(2):
        await folders.take_over(volume, NEW, 3)
    assert epochs_in(tmp_path) == {NEW}
    assert (volume.files / "rows").exists()
    assert (await volume.cluster(), await folders.marks_of(volume)) == ("ours", [PARTIAL_STORES])
    assert await volume.has_mark(FIXED_PATHS)
    assert await Kills(volume).exist() != is_yielded


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "stays"),
    [
        ({}, True),
        ({"copies": (VolumeCopy(1, 400, 0, ()),)}, True),
        ({"copies": (VolumeCopy(1, 600, 0, ()),)}, False),
        ({"secondary": "third"}, False),
        ({"secondary": "third", "is_missing": True}, True),
    ],
)
async def test_an_old_holders_folder_stays_until_the_new_ones_files_are_in_two_places(tmp_path, changes, stays):
    folder = VolumeFolder(tmp_path, OLD)
    await folder.create("ours", None, in_container=False)
    table = VolumeTable([replace(PROMOTED, **changes)])
    machine = SimpleNamespace(volumes=table, roster=SimpleNamespace(cluster="ours"), is_lost=lambda record: False)
    holder = Holder(HolderNode("me", Mock(machine=machine, read=AsyncMock()), None, tmp_path, int, None, {}))
    await holder.close()
    await holder.sweep(OLD)
    assert await folder.exists() == stays
