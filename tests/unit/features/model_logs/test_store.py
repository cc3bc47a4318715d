"""The files of kept logs."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from idunno.base.disk import Space
from idunno.base.errors import DiskFailed
from idunno.base.tasks import end
from idunno.features.model_logs.core.responses import Merger
from idunno.features.model_logs.service import files
from idunno.features.model_logs.service.store import LogStore, Policy
from idunno.node.system.disk import RealDisk

KEPT = Policy(1, is_kept=True)
TRACEBACK = ["Traceback (most recent call last):", '  File "a.py", line 1, in f', "KeyError: 'rare'"]
PRINTS = [f"{at} {'x' * 3_000}" for at in range(400)]


async def at_once(function, *args):
    return function(*args)


class Disk(RealDisk):
    free_bytes, is_broken = 10**12, False

    async def space(self):
        return Space(self.free_bytes, 10**12)

    async def open(self, path, **options):
        if self.is_broken:
            raise DiskFailed("No space left on device")
        return await super().open(path, **options)


class Node:
    def __init__(self, folder):
        self.folder, self.disk, self.policy, self.now_ms = folder, Disk(str(folder), at_once), KEPT, 1_000

    @asynccontextmanager
    async def running(self, *, catches_up=True):
        """It ends like a killed node, and its clock then goes back."""
        self.store = LogStore(self.disk, at_once, lambda: self.now_ms, lambda _: self.policy)
        task = asyncio.create_task(self.store.run())
        if catches_up:
            self.store.caught_up.set()
        await self.set(self.policy)
        yield
        assert not task.done()
        await end(task)
        self.now_ms -= 100

    async def set(self, policy):
        self.policy = policy
        self.store.review("m")
        await asyncio.sleep(20)

    async def prints(self, texts):
        self.store.writer("m", self.policy.first_version, 7)(texts)
        await asyncio.sleep(20)

    async def log(self):
        texts, after_us = [], 0
        while True:
            page = Merger({"n": await self.store.read("m", after_us, 200_000)}, {"n": "n"}, 1).page()
            texts += [line.text for line in page.lines]
            if not page.has_more:
                return texts
            after_us = page.cursor["n"]

    def stored(self):
        return "".join(path.read_text() for path in self.folder.glob("*/*"))


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


async def test_only_the_setting_lets_lines_reach_the_disk(node):
    node.policy = Policy(1, is_kept=False)
    async with node.running():
        await node.prints(TRACEBACK)
        assert not list(node.folder.iterdir())
        await node.set(KEPT)
        assert "rare" in node.stored()
        assert not any(path.stat().st_mode & 0o077 for path in node.folder.rglob("*"))
        await node.set(Policy(1, is_kept=False))
        assert not node.stored()
        assert await node.log() == TRACEBACK


async def test_each_line_is_read_once_after_a_kill_that_tore_the_files(node):
    async with node.running():
        await node.prints(TRACEBACK + PRINTS)
    for path in node.folder.glob("*/*"):
        path.write_bytes(path.read_bytes() + b'[9,1,7,"\xff')
    async with node.running():
        await node.prints(["again"])
        assert await node.log() == [*TRACEBACK, *PRINTS, "again"]
        digest = [line.text.decode() for line in (await node.store.read("m", 0, 0)).lines]
        assert digest[:3] + digest[-2:] == [*TRACEBACK, PRINTS[-1], "again"]


@pytest.mark.parametrize("bound", ["MODEL_BYTES_MAX", "NODE_BYTES_MAX"])
async def test_rotation_spares_errors(node, monkeypatch, bound):
    monkeypatch.setattr(files, bound, 400_000)
    async with node.running():
        await node.prints(TRACEBACK)
        await node.prints(PRINTS)
    assert len(node.stored()) <= 400_000
    async with node.running():
        log = await node.log()
        assert log[:3] + log[-1:] == [*TRACEBACK, PRINTS[-1]]


@pytest.mark.parametrize("policy", [None, Policy(1, is_kept=False), Policy(2, is_kept=True)])
async def test_a_node_that_was_down_deletes_files_once_it_has_caught_up(node, policy):
    async with node.running():
        await node.prints(TRACEBACK)
    node.policy = policy
    async with node.running(catches_up=False):
        assert node.stored()
    async with node.running():
        assert not node.stored()
        assert not await node.log()


@pytest.mark.parametrize(("fault", "value"), [("free_bytes", 0), ("is_broken", True)])
async def test_a_full_disk_is_reported_once_and_gets_the_lines_later(node, fault, value):
    async with node.running():
        setattr(node.disk, fault, value)
        await node.prints(TRACEBACK)
        *printed, note = await node.log()
        assert printed == TRACEBACK
        assert "cannot write" in note
        delattr(node.disk, fault)
        await node.prints(["later"])
    async with node.running():
        assert await node.log() == [*TRACEBACK, note, "later"]


async def test_lines_that_came_too_fast_leave_a_mark(node):
    async with node.running():
        await node.prints(PRINTS * 2)
        assert "left out" in (await node.log())[0]
