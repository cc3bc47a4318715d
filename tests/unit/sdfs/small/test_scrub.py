# Rot in the segments of small contents: a scrub finds it, and what anything refers to is whole
# again before anybody reads it.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from itertools import pairwise

import pytest

from idunno.base.disk import Also
from idunno.base.errors import DiskFailed, Unavailable
from idunno.base.ids import BlockId, NodeId
from idunno.sdfs.core.api import REPAIR, Repair
from idunno.sdfs.core.block_id import block_id
from idunno.sdfs.small.segments import HEAD_BYTES, PAGE_BYTES, path_of
from idunno.wire.calls import Peer
from tests.support.memory_disk import _Inode
from tests.unit.sdfs.small.support import keep, lacking, segments, snapshot
from tests.unit.sdfs.world import USER, Node, ToldDisk, ToldFile, World, content_of, until

pytestmark = pytest.mark.virtual_time

FILES = 135
"""Two segments, the second nearly full."""
NAMES = [f"small/{number}" for number in range(FILES)]
CONTENTS = [content_of(400, number) for number in range(FILES)]


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.sdfs.small.store.SEGMENT_BYTES_MAX", 30_000)
    monkeypatch.setattr("idunno.sdfs.small.store.BATCH_BYTES", 5_000)


async def put_all(world: World) -> None:
    """Small files, synced everywhere; and the log that brought them is cut."""
    for name, content in zip(NAMES, CONTENTS, strict=True):
        await world.put(content, name)
    for node in world.living:
        await node.small.flush()
    world.log.clear()


def place(node: Node, number: int) -> tuple[str, int]:
    segment, offset, _ = node.small._places[bytes.fromhex(block_id(CONTENTS[number]))]
    return path_of(segment), offset


def rot(node: Node, numbers: Iterable[int], length: int = 1) -> None:
    for number in numbers:
        path, offset = place(node, number)
        for at in range(offset, min(offset + length, len(node.disk.content(path)))):
            node.disk.flip(path, at, 0xFF)


def unreadable(node: Node, path: str) -> list[int]:
    """Reads of a segment fail from now on; what is in it."""

    async def refuse(doing: str, about: str) -> None:
        if (doing, about) == ("read", path):
            raise DiskFailed("input/output error")

    node.disk.before = refuse
    return [number for number in range(FILES) if place(node, number)[0] == path]


async def bad(node: Node) -> list[int]:
    """What this node itself does not have, by its disk."""
    return [number for number, content in enumerate(CONTENTS) if await node.small.get(block_id(content)) != content]


async def told(world: World) -> list[int]:
    """Of each node, as the leader knows it."""
    await asyncio.sleep(world.config.report_s + 1)
    answer = await world.caller(world.living[0].id, Peer(USER)).call(REPAIR, Repair(), timeout_s=5)
    return [node.rotten for node in answer.nodes]


@pytest.mark.parametrize("length", [1, 4_096, 20_000], ids=["a bit", "a page", "more than a start looks past"])
@pytest.mark.sampled
async def test_a_scrub_finds_rot_and_the_contents_are_whole_again_without_a_reader(length: int) -> None:
    async with World(3) as world:
        await put_all(world)
        node = world.node(2)
        rot(node, [75], length)  # in the segment that is written to
        found = await node.files.scrubber.scrub()
        assert found == 1 if length == 1 else found > 1
        assert await world.node(3).files.scrubber.scrub() == 0
        assert await told(world) == [0, found, 0]
        assert await node.files.scrubber.scrub() == 0  # the damage is still there, and of no use to anybody
        world.kill(node)
        again = await world.restart(node)
        assert await bad(again) == []


async def test_where_nothing_is_rotten_the_small_contents_are_read_once_at_the_set_rate_and_nothing_else_happens() -> (
    None
):
    async with World(1) as world:
        await put_all(world)
        node = world.node(1)
        node.disk.story.clear()
        began_s = asyncio.get_running_loop().time()
        world.config = node.files.scrubber._config = type(world.config)(scrub_bytes_per_s=10_000)
        assert await node.files.scrubber.scrub() == 0
        assert 5.8 < asyncio.get_running_loop().time() - began_s < 6.0  # 135 of 438 bytes
        there = sorted(segments(node.disk))
        assert len(there) > 1
        assert node.disk.story == [(doing, path) for path in there for doing in ("open", "read")]


async def test_rot_that_a_start_passes_over_is_mended_by_the_first_scrub_after_it() -> None:
    async with World(3) as world:
        await put_all(world)
        rot(world.node(2), [3, 50])
        world.kill(world.node(2))
        again = await world.restart(world.node(2))
        assert block_id(CONTENTS[3]) not in again.small
        await asyncio.sleep(70)
        assert await bad(again) == []
        assert await told(world) == [0, 0, 0]  # nobody knows how many there were


async def test_what_nothing_refers_to_any_more_is_not_asked_for() -> None:
    async with World(3) as world:
        await put_all(world)
        await world.client().delete(NAMES[3])
        await world.client().empty_trash()
        node, steps = world.node(2), list[str]()
        world.before = lambda _, doing, path: steps.append(doing)
        rot(node, [3])
        assert await node.files.scrubber.scrub() == 1
        await asyncio.sleep(1)
        assert "small.read begins" not in steps
        rot(node, [4])
        assert await node.files.scrubber.scrub() == 1
        await until(lambda: block_id(CONTENTS[4]) in node.small)
        assert "small.read begins" in steps
        assert await bad(node) == [3]


async def test_a_node_that_is_alone_loses_what_is_rotten_and_nothing_else(caplog: pytest.LogCaptureFixture) -> None:
    async with World(1) as world:
        await put_all(world)
        node = world.node(1)
        rot(node, [3])
        assert await node.files.scrubber.scrub() == 1
        await asyncio.sleep(300)
        assert await node.files.scrubber.scrub() == 0
        assert await bad(node) == [3]
        assert [record.message for record in caplog.records].count("small contents are lost") == 1


async def test_nodes_that_do_not_answer_are_asked_again() -> None:
    async with World(2) as world:
        await put_all(world)
        await asyncio.sleep(70)  # the first pass is over, the next one comes in a day
        node, other = world.node(1), world.node(2)
        rot(node, [3])
        world.kill(other, noticed_after_s=None)
        assert await node.files.scrubber.scrub() == 1
        assert block_id(CONTENTS[3]) not in node.small
        await world.restart(other)
        await until(lambda: block_id(CONTENTS[3]) in node.small)
        assert await bad(node) == []


@pytest.mark.parametrize("rotten", [0, 1])
async def test_what_is_written_while_its_segment_is_read_again_is_not_taken_for_damage(rotten: int) -> None:
    async with World(1) as world:
        node = world.node(1)
        keep(node.small, range(20))
        await node.small.flush()
        path, end = path_of(node.small._segment), node.small._end
        file = await node.disk.open(path)
        await file.write(end, [b"the beginning of"])  # a write that is under way
        if rotten:
            node.disk.flip(path, 100)

        async def write(doing: str, about: str) -> None:
            if (doing, about) == ("read", path):
                node.disk.before = None
                keep(node.small, range(20, 40))
                await node.small.flush()

        node.disk.before = write
        assert await node.files.scrubber.scrub() == rotten
        assert len(node.disk.content(path)) > end + 1_000
        assert (path_of(node.small._segment) == path) == (not rotten)


async def test_segments_that_are_swept_while_they_are_read_again_cost_nothing(caplog: pytest.LogCaptureFixture) -> None:
    async with World(1) as world:
        node = world.node(1)
        keep(node.small, range(600))
        await node.small.flush()
        there, live = segments(node.disk), range(0, 600, 10)
        node.disk.flip(min(there), 500)  # so that it is read a second time
        reads = 0

        async def sweep(size: int) -> None:
            nonlocal reads
            reads += 1
            if reads == 1:
                await snapshot(node.small, live)

        await node.files.scrubber._smalls.scrub(sweep)
        assert len(there - segments(node.disk)) > 1
        assert 1 <= reads < len(there)
        assert await lacking(node.small, live) == []
        assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_a_disk_that_cannot_read_a_segment_or_write_has_its_contents_back_when_it_writes_again() -> None:
    async with World(2) as world:
        await put_all(world)
        await asyncio.sleep(70)
        node = world.node(1)
        path, _ = place(node, 3)
        there = unreadable(node, path)
        node.disk.faults["write"] = "No space left on device"
        assert await node.files.scrubber.scrub() == len(there)
        del node.disk.faults["write"]
        await asyncio.sleep(60)
        assert await bad(node) == []
        assert not any(place(node, number)[0] == path for number in there)


async def test_what_a_disk_refuses_for_a_while_is_counted_once_and_not_forgotten() -> None:
    async with World(1) as world:
        await put_all(world)
        node = world.node(1)
        node.disk.faults["open"] = "Too many open files"
        assert await node.files.scrubber.scrub() == 0
        node.disk.faults.clear()
        assert node.small.losses == 0  # it says nothing about any content
        there = unreadable(node, place(node, 3)[0])
        assert await node.files.scrubber.scrub() == len(there)
        assert await node.files.scrubber.scrub() == 0
        node.disk.before = None
        assert await bad(node) == []


class Scratched(ToldDisk):
    """Pages of one segment cannot be read."""

    path, pages = "", range(0)

    async def open(self, path: str, *, create: bool = False, direct: bool = False) -> ToldFile:
        file = await super().open(path, create=create, direct=direct)
        return _ScratchedFile(self, path, file._inode)


class _ScratchedFile(ToldFile):
    async def read(self, offset: int, length: int, *, also: Also | None = None) -> bytes:
        assert isinstance(self._disk, Scratched)
        touched = range(offset // PAGE_BYTES, (offset + length - 1) // PAGE_BYTES + 1)
        if self._path == self._disk.path and set(touched) & set(self._disk.pages):
            raise DiskFailed("input/output error")
        return await super().read(offset, length, also=also)


@pytest.mark.parametrize(("scrubbed", "rotten"), [(False, 0), (True, 0), (True, 17_000)])
async def test_a_page_that_cannot_be_read_costs_what_lies_in_it(scrubbed: bool, rotten: int) -> None:
    """`rotten` bytes follow it: more than a start looks past."""

    async with World(1, disk=Scratched) as world:
        node = world.node(1)
        blocks = [block_id(b"%d" % number) for number in range(700)]  # a hundred in a page
        for number, block in enumerate(blocks):
            node.small.keep(block, b"%d" % number)
        await node.small.flush()
        bad_bytes, lost = range(PAGE_BYTES, 2 * PAGE_BYTES + rotten), []
        for block in blocks:
            _, offset, length = node.small._places[bytes.fromhex(block)]
            begin = offset if scrubbed else offset - HEAD_BYTES  # a start does not find a content without its head
            if begin < bad_bytes.stop and offset + length > bad_bytes.start:
                lost.append(block)
        assert isinstance(node.disk, Scratched)
        node.disk.path, node.disk.pages = path_of(1), range(1, 2)
        for at in range(2 * PAGE_BYTES, bad_bytes.stop):
            node.disk.flip(path_of(1), at, 0xFF)
        if scrubbed:
            assert 90 < await node.files.scrubber.scrub() == len(lost) < 600
            assert [block for block in blocks if block not in node.small] == lost
        world.kill(node)
        again = await world.restart(node)
        assert [block for block in blocks if await again.small.get(block) is None] == lost


async def test_what_a_reader_has_found_rotten_is_not_counted_again() -> None:
    async with World(2) as world:
        await put_all(world)
        node = world.node(1)
        rot(node, [3])
        assert await bad(node) == [3]
        assert await node.files.scrubber.scrub() == 0
        await until(lambda: block_id(CONTENTS[3]) in node.small)
        assert await told(world) == [1, 0]


@pytest.mark.slow
async def test_while_others_are_silent_they_are_asked_once_at_a_time_and_less_and_less_often() -> None:
    async with World(1) as world:
        await put_all(world)
        await asyncio.sleep(70)
        node, asked = world.node(1), list[float]()
        now_s = asyncio.get_running_loop().time

        async def fetch(blocks: Sequence[BlockId], sources: Sequence[NodeId]) -> None:
            asked.append(now_s())
            await asyncio.sleep(100)
            raise Unavailable("silent")

        node.files.scrubber._smalls._fetch = fetch
        rot(node, [3])
        assert await node.files.scrubber.scrub() == 1  # and does not wait for them
        await until(lambda: len(asked) == 1)
        node.blocks.problem = "input/output error"
        await asyncio.sleep(world.config.probe_s + 1)
        assert not node.blocks.problem
        rot(node, [4])
        assert await node.files.scrubber.scrub() == 1
        await asyncio.sleep(1_000)
        assert [round(after - before) for before, after in pairwise(asked)] == [130, 160, 220, 340]


class Cached(ToldDisk):
    """What the system has in memory is good; what lies on the disk, past that, is not."""

    path = ""

    async def open(self, path: str, *, create: bool = False, direct: bool = False) -> ToldFile:
        file = await super().open(path, create=create, direct=direct)
        if direct and path == self.path:
            there = bytearray(file._inode.live)
            there[100] ^= 1
            file._inode = _Inode(there, there)
        return file


async def test_rot_below_what_the_system_has_in_memory_is_found_and_written_anew_from_there() -> None:
    async with World(1, disk=Cached) as world:
        await put_all(world)
        node = world.node(1)
        path, _ = place(node, 0)
        assert isinstance(node.disk, Cached)
        node.disk.path = path
        assert await node.files.scrubber.scrub() == 0  # nothing was lost
        assert place(node, 0)[0] != path
        assert await bad(node) == []
        assert await node.files.scrubber.scrub() == 0
