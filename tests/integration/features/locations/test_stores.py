"""`sdfs:` and shared folders. S3 is in tests/connectors/s3/test_locations.py."""

from __future__ import annotations

import asyncio
import os
import shutil

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.coordinator.state_machine.schema.commands import AddUser, RevokeUser
from idunno.features.doctor.core.locations import of_locations
from idunno.features.locations.api import CHECK_LOCATIONS, LOCATIONS, REMOVE_LOCATION, RemoveLocation
from idunno.features.locations.main import folders
from idunno.features.locations.main.walking import NODE_KEYS
from idunno.features.locations.service import transfers
from idunno.jobs.store import ABSENT, SPECIAL, Copy, Entry
from idunno.node.directory.identity import KEYS
from idunno.wire.calls import Empty
from tests.integration.features.locations.support import ADMIN, check_contract, running
from tests.support.state_machine import ALICE, BOB, SYSTEM, user
from tests.unit.sdfs.world import content_of

pytestmark = pytest.mark.slow


@pytest.fixture
def lake(tmp_path):
    (tmp_path / "lake").mkdir()
    (tmp_path / "lake/a.csv").write_text("a")
    return tmp_path / "lake"


@pytest.fixture
def url(lake):
    return f"file://{lake}/"


async def test_contract_of_sdfs(tmp_path):
    async with running(tmp_path, 2) as nodes:
        nodes.world.lead(nodes.world.node(2).id)
        await check_contract(nodes, "sdfs:")


async def test_contract_of_a_folder(tmp_path, lake, url):
    async with running(tmp_path) as nodes:
        await nodes.add(url, url)
        await check_contract(nodes, url)
        assert not os.listdir(lake / "_listing")
        staged = await nodes.store.stage(url, "late", nodes.local(b"x"))
        await nodes.store.delete(url, [Entry(staged, 0, "listed while it was written")])
        with pytest.raises(NotFound, match="staged"):
            await nodes.store.publish(url, "late", staged, ABSENT)
        with pytest.raises(InvalidArgument):
            await nodes.store.publish(url, "late", "a.csv", ABSENT)


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_version_is_that_of_the_published_file_but_not_of_a_successor(
    tmp_path, lake, url, monkeypatch, is_replaced
):
    def after_the_rename(directory):
        os.utime(lake / "part", (1, 1))  # the time that an SMB server has
        if is_replaced:
            (lake / "a.csv").rename(lake / "part")

    (tmp_path / "local").write_text("x")
    store = folders.SharedFolder(url, tmp_path)
    monkeypatch.setattr(folders, "sync", after_the_rename)
    version = await store.publish(url, "part", await store.stage(url, "part", "local"), ABSENT)
    assert (version != (await store.stat(url, "part")).version) == is_replaced


async def test_outputs_in_sdfs_belong_to_the_owner(tmp_path):
    async with running(tmp_path) as nodes:
        file = await nodes.write("sdfs:out/", "part", b"x", user="bob")
        assert nodes.world.machine.namespace.latest("out/part").owner == "bob"
        with pytest.raises(PermissionDenied, match="bob"):
            await nodes.read("sdfs:out/", file)
        for call in (nodes.write("sdfs:out/", "part", b"y", file.version), nodes.store.delete("sdfs:out/", [file])):
            with pytest.raises(PermissionDenied, match="belongs to bob"):
                await call


async def test_many_ranges_read_a_block_once(tmp_path):
    async with running(tmp_path) as nodes:
        content, steps = content_of(10_000), []
        file = await nodes.write("sdfs:", "table", content)
        nodes.world.before = lambda node, doing, path: steps.append(doing)
        assert (
            await nodes.fetch("sdfs:", [Copy(file, at * 200, at * 200 + 1, at) for at in range(50)]) == content[::200]
        )
        assert steps.count("block.read begins") == 1


async def test_each_call_has_the_present_rights(tmp_path, url):
    async with running(tmp_path) as nodes:
        with pytest.raises(PermissionDenied):
            await nodes.add(url, actor=ALICE)
        with pytest.raises(NotFound, match="no user"):
            await nodes.add(url, users=("carol",))
        await nodes.add(url, url)
        assert (await nodes.call(LOCATIONS, Empty())).own == [url]
        assert (await nodes.call(LOCATIONS, Empty(), BOB)).locations == []
        assert await nodes.store.list("sdfs:") == []
        await nodes.service.check("alice", url[:-1], "sdfs:out/", share_results=False)

        staged = await nodes.store.stage(url, "part", nodes.local())
        await nodes.add(url)
        files = await nodes.store.list(url)
        for call in (nodes.store.publish(url, "part", staged, ABSENT), nodes.store.delete(url, files)):
            with pytest.raises(PermissionDenied, match="may not write"):
                await call

        for _ in range(2):  # the second frees the name
            nodes.world.apply(RevokeUser("alice"), ADMIN)
            with pytest.raises(PermissionDenied, match="revoked"):
                await nodes.store.list("sdfs:")
        nodes.world.apply(AddUser(user("alice", i=60), "t-user"), SYSTEM)
        with pytest.raises(PermissionDenied, match="no location"):
            await nodes.read(url, files[0])
        [finding] = of_locations((await nodes.call(CHECK_LOCATIONS, Empty())).checks)
        assert "alice was revoked" in finding.text

        assert await nodes.service.of(ADMIN.name).list(url) == files
        await nodes.call(REMOVE_LOCATION, RemoveLocation(url))
        with pytest.raises(PermissionDenied, match="no location"):
            await nodes.service.of(ADMIN.name).list(url)


async def test_path_never_leaves_its_location(tmp_path, lake, url):
    assert set(NODE_KEYS) <= set(KEYS)
    (lake / "node/blocks").mkdir(parents=True)
    for name in KEYS:
        (lake / "node" / name).touch()
    (lake / "link").symlink_to(tmp_path)
    (lake / "link.csv").symlink_to(lake / "a.csv")
    (lake / "x\udcff").touch()
    os.mkfifo(lake / "pipe")
    async with running(tmp_path) as nodes:
        for refused in (tmp_path, tmp_path / "n1", lake / "node/blocks", lake / "link/lake"):
            with pytest.raises(Conflict, match=r"node's directory|symbolic link"):
                await nodes.add(f"file://{refused}")
        await nodes.add(url, url)
        plain, *others = await nodes.store.list(url)
        assert others == [Entry(name, 0, SPECIAL) for name in ("link", "link.csv", "node", "pipe", "x\\xff")]
        with pytest.raises(InvalidArgument, match="special"):
            await nodes.read(url, others[1])
        for name in ("link.csv", "pipe"):  # as if they had replaced a listed file
            with pytest.raises(Conflict):
                await nodes.read(url, Entry(name, 1, plain.version))
        for folder in ("link/lake/", "node/"):
            file = Entry(f"{folder}a.csv", 1, plain.version)
            reads = nodes.store.list(url + folder), nodes.store.stat(url, file.name), nodes.read(url, file)
            for call in (*reads, nodes.write(url, f"{folder}new", b""), nodes.store.delete(url, [file])):
                with pytest.raises(PermissionDenied):
                    await call


async def test_missing_mount_is_reported_and_not_created(tmp_path, lake, url):
    async with running(tmp_path, 2) as nodes:
        assert (await nodes.add(url, url)).nodes == ["n1", "n2"]
        [file] = await nodes.store.list(url)  # no marker is left
        (lake / file.name).unlink()
        with pytest.raises(Unavailable, match="mounted"):
            await nodes.read(url, file)
        shutil.rmtree(lake)
        for call in (nodes.store.list(f"{url}in/"), nodes.write(url, "out/part", b"")):
            with pytest.raises(Unavailable, match="mount"):
                await call
        findings = of_locations((await nodes.call(CHECK_LOCATIONS, Empty())).checks)
        assert [(finding.level, finding.node) for finding in findings] == [("problem", "n1"), ("problem", "n2")]


async def test_file_that_changes_while_it_is_read_is_a_conflict(tmp_path, lake, url, monkeypatch):
    store = folders.SharedFolder(url, tmp_path)
    (tmp_path / "local").touch()
    monkeypatch.setattr(folders, "copy_range", lambda *_: (lake / "a.csv").write_text("longer"))
    with pytest.raises(Conflict, match=r"a\.csv has changed"):
        await store.fetch(url, [Copy(await store.stat(url, "a.csv"), 0, 1, 0)], "local")


async def test_versions_differ_on_a_file_system_with_coarse_times(tmp_path, url, monkeypatch):
    store = folders.SharedFolder(url, tmp_path)
    (tmp_path / "local").touch()
    monkeypatch.setattr(folders.time, "time_ns", lambda: 10**18)
    first = await store.publish(url, "part", await store.stage(url, "part", "local"), ABSENT)
    assert await store.publish(url, "part", await store.stage(url, "part", "local"), first) != first


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
async def test_helper_is_replaced_when_it_dies_and_ends_when_idle(tmp_path, url, monkeypatch, loop):
    started, spawn = [], asyncio.create_subprocess_exec

    async def recording(*words, **options):
        started.append(await spawn(*words, **options))
        return started[-1]

    monkeypatch.setattr(asyncio, "create_subprocess_exec", recording)
    process = transfers.TransferProcess(tmp_path)
    try:
        files = await process.at(url).list(url)
        started[0].kill()
        with pytest.raises(Unavailable, match="transfer helper has ended"):
            await process.at(url).list(url)
        monkeypatch.setattr(transfers, "IDLE_S", 0.02)
        assert await process.at(url).list(url) == files
        await asyncio.wait_for(started[1].wait(), 30)
    finally:
        await process.stop()


async def test_files_beyond_one_page_are_listed_fetched_and_deleted(tmp_path, lake, url):
    for number in range(1100):
        (lake / f"{number:04}").write_text(str(number % 10))
    async with running(tmp_path) as nodes:
        await nodes.add(url, url)
        files = await nodes.store.list(url)
        copies = [Copy(file, 0, 1, at) for at, file in enumerate(files)]
        assert await nodes.fetch(url, copies) == b"0123456789" * 110 + b"a"
        await nodes.store.delete(url, files)
        assert not os.listdir(lake)
