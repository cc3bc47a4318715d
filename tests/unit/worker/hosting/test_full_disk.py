"""A worker stops no process for one that its disk could not take."""

import errno
import os
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.worker.core.process_spec import ProcessSettings, Revision
from idunno.worker.hosting import restarts
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.hosting.restarts import Restarts, SettingsSource
from idunno.worker.processes import reasons
from idunno.worker.storage.start_room import NoRoomToStart, check_start, check_stop_and_start
from tests.support.worker import until
from tests.unit.worker.hosting.support import full_world
from tests.unit.worker.support import Processes

MB = 10**6


@pytest.fixture
def disk(monkeypatch):
    disk = SimpleNamespace(is_full=False, revision=1)

    async def check(self, copied, written_bytes, *, has_caches):
        if disk.is_full:
            raise NoRoomToStart("no room")

    async def read(self, assignment):
        return Revision(disk.revision, ProcessSettings())

    monkeypatch.setattr(ModelCode, "check_stop_and_start", check)
    monkeypatch.setattr(SettingsSource, "revision", lambda self, key: disk.revision)
    monkeypatch.setattr(SettingsSource, "read", read)
    monkeypatch.setattr(restarts, "ROOM_CHECK_S", 0.01)
    return disk


@pytest.mark.real_time
@pytest.mark.parametrize("stops_first", [True, False], ids=["for its volume", "for its memory"])
async def test_the_process_serves_on_until_there_is_room(tmp_path, monkeypatch, disk, stops_first):
    monkeypatch.setattr(Restarts, "stops_first", stops_first)
    async with full_world(tmp_path, Processes(), "a", room_for=3 if stops_first else 1) as w:
        host, (assignment,) = w.agent.host("a", 1), w.scheduler.assignments
        (old,) = host.processes.idle
        disk.is_full = True
        with pytest.raises(ModelFailed, match="no room"):
            await host.restart()
        with pytest.raises(NoRoomToStart):
            await host.heal(old, reasons.sick("it hangs"))
        w.scheduler.assign(assignment, replace(assignment, version=2, is_untried=True, replaces=1))
        await until(lambda: any(one.version == 2 and "no room" in one.error for one in w.scheduler.reports))
        w.scheduler.assign(assignment)
        disk.revision = 2
        host.restarts.check()
        await until(lambda: "no room" in host.restarts.why_outdated)
        assert host.processes.serving == [old]

        disk.is_full = False
        await until(lambda: [one.revision.id for one in host.processes.serving] == [2])
        assert not host.restarts.why_outdated


def has_free(monkeypatch, size, inodes=10**6):
    space = SimpleNamespace(f_bavail=size, f_frsize=1, f_files=10**6, f_favail=inodes)
    monkeypatch.setattr(os, "statvfs", lambda path: space)


def test_a_stop_needs_a_margin_and_room_for_the_copy(tmp_path, monkeypatch):
    with (tmp_path / "shipped.db").open("wb") as file:
        file.truncate(50 * MB)
    has_free(monkeypatch, 100 * MB)
    check_stop_and_start(tmp_path)
    with pytest.raises(NoRoomToStart, match=r"100 MB.*114 MB"):
        check_stop_and_start(tmp_path, tmp_path)
    has_free(monkeypatch, 10 * MB)
    check_start(tmp_path)
    with pytest.raises(NoRoomToStart):
        check_stop_and_start(tmp_path)


def test_a_disk_with_free_bytes_may_still_take_no_file(tmp_path, monkeypatch):
    def exceed_quota(**_):
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    has_free(monkeypatch, 10**12, inodes=3)
    with pytest.raises(NoRoomToStart, match="3 more files"):
        check_start(tmp_path)
    has_free(monkeypatch, 10**12)
    monkeypatch.setattr("tempfile.TemporaryFile", exceed_quota)
    with pytest.raises(NoRoomToStart, match="quota"):
        check_start(tmp_path)
