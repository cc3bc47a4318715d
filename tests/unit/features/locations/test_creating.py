"""Creating a log entry replaces no file, whichever operations the file system has."""

from __future__ import annotations

import errno
import os

import pytest

from idunno.base.errors import Conflict, DiskFailed
from idunno.features.locations.main import creating, folders
from idunno.jobs.store import ABSENT

pytestmark = pytest.mark.real_time
ENTRY = f"_delta_log/{1:020}.json"


def failing(number):
    def fail(*args, **options):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.fixture(params=["links", "no links", "neither"])
def system(request, monkeypatch):
    if request.param != "links":
        monkeypatch.setattr(os, "link", failing(errno.EPERM))
    if request.param == "neither":
        monkeypatch.setattr(creating, "_RENAMEAT2", None)
    return request.param


class Table:
    def __init__(self, folder):
        self.path, self.url = folder / "table", f"file://{folder}/table/"
        self.store = folders.SharedFolder(f"file://{folder}/", folder)
        (folder / "local").write_text("ours")

    async def create(self, name=ENTRY):
        return await self.store.publish(self.url, name, await self.store.stage(self.url, name, "local"), ABSENT)


@pytest.fixture
def table(tmp_path):
    return Table(tmp_path)


@pytest.mark.parametrize("name", [ENTRY, "data/part"])
async def test_a_file_is_created_once(table, system, name):
    assert await table.create(name) == (await table.store.stat(table.url, name)).version
    assert [path.read_text() for path in (table.path / name).parent.iterdir()] == ["ours"]
    with pytest.raises(Conflict):
        await table.create(name)


async def test_entry_that_a_comparison_would_miss_stays(table, system, monkeypatch):
    (table.path / ENTRY).parent.mkdir(parents=True)
    (table.path / ENTRY).write_text("theirs")
    monkeypatch.setattr(folders, "_present", lambda directory, name: None)
    with pytest.raises(Conflict):
        await table.create()
    assert (table.path / ENTRY).read_text() == "theirs"


@pytest.mark.parametrize("system", ["neither"], indirect=True)
async def test_failed_rename_leaves_no_empty_entry(table, system, monkeypatch):
    monkeypatch.setattr(os, "rename", failing(errno.EIO))
    with pytest.raises(DiskFailed):
        await table.create()
    assert not (table.path / ENTRY).exists()


async def test_link_whose_reply_is_lost_succeeds(table, monkeypatch):
    def twice(*args, link=os.link, **options):
        link(*args, **options)
        link(*args, **options)

    monkeypatch.setattr(os, "link", twice)
    await table.create()
    assert [path.read_text() for path in (table.path / ENTRY).parent.iterdir()] == ["ours"]


async def test_probe_tells_the_file_systems_apart_and_leaves_nothing(table, system):
    assert await table.store.probe_conditions(table.url) == (system != "neither")
    assert not os.listdir(table.path)
