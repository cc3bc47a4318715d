# The cache: one fetch for all who want it, what is in use stays, the bound holds.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from idunno.base.errors import Exhausted, InvalidArgument, Unavailable
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.worker.storage import cache as cache_module
from idunno.worker.storage.cache import Cache, Part
from tests.support.memory_disk import MemoryDisk
from tests.support.worker import MemoryFiles, until

pytestmark = pytest.mark.real_time


@asynccontextmanager
async def opened(folder: Path, files: MemoryFiles, bytes_max: int = 1_000) -> AsyncIterator[Cache]:
    offload = ThreadOffload(2, "test")
    cache = Cache(RealDisk(str(folder), offload), files, bytes_max=bytes_max)
    try:
        await cache.open()
        yield cache
        await cache.close()
    finally:
        offload.close()


def part(files: MemoryFiles, content: bytes, path: str = "input") -> Part:
    return Part(path, f"file {content[:4]!r}", len(content), files.add(content, block_bytes=100))


def on_disk(folder: Path) -> dict[str, bytes]:
    found = {}
    for path in filter(Path.is_file, (folder / "cache").rglob("*")):
        with suppress(FileNotFoundError):  # the cache's thread has just removed it
            found[path.relative_to(folder).as_posix()] = path.read_bytes()
    return found


async def test_many_who_want_the_same_share_one_fetch(tmp_path: Path) -> None:
    files = MemoryFiles()
    files.gate.clear()
    async with opened(tmp_path, files) as cache:
        wants = [asyncio.create_task(cache.pin([part(files, b"a" * 300)])) for _ in range(5)]
        await until(lambda: files.fetches != [])
        wants[0].cancel()  # one who stops waiting does not take it from the others
        files.gate.set()
        pins = await asyncio.gather(*wants[1:])
        assert len(files.fetches) == 1
        assert len({pin.folder for pin in pins}) == 1
        assert list(on_disk(tmp_path).values()) == [b"a" * 300]
        again = await cache.pin([part(files, b"a" * 300)])
        assert len(files.fetches) == 1
        for pin in [*pins, again]:
            pin.release()


async def test_the_longest_unused_goes_and_what_is_pinned_stays(tmp_path: Path) -> None:
    files = MemoryFiles()
    async with opened(tmp_path, files) as cache:
        a, b, c = (part(files, letter * 400) for letter in (b"a", b"b", b"c"))
        pin_a = await cache.pin([a])
        (await cache.pin([b])).release()
        (await cache.pin([c])).release()  # b was not in use, a is older but pinned
        await until(lambda: sorted(on_disk(tmp_path).values()) == [b"a" * 400, b"c" * 400])
        assert cache.bytes_used == 800
        pin_a.release()
        (await cache.pin([a])).release()
        assert len(files.fetches) == 3


async def test_what_nothing_refers_to_goes_and_the_files_of_a_held_model_go_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = MemoryFiles()
    monkeypatch.setattr(cache_module, "UNUSED_S", 0.02)
    async with opened(tmp_path, files) as cache:
        model, pinned, first, second = (part(files, letter * 300) for letter in (b"m", b"p", b"a", b"b"))
        give_up = cache.want([model])
        await cache.prefetch([model])
        pin = await cache.pin([pinned])
        (await cache.pin([first])).release()
        (await cache.pin([second])).release()  # needs room
        await until(lambda: cache.bytes_used == 600)
        await cache.prefetch([model])
        assert len(files.fetches) == 4
        give_up()
        pin.release()
        await until(lambda: cache.bytes_used == 0)
        await cache._cleanups.ended()
        assert on_disk(tmp_path) == {}


async def test_a_want_waits_for_room_and_is_refused_when_there_is_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = MemoryFiles()
    async with opened(tmp_path, files) as cache:
        pin = await cache.pin([part(files, b"a" * 900)])
        waiting = asyncio.create_task(cache.pin([part(files, b"b" * 500)]))
        await asyncio.sleep(0)
        pin.release()
        second = await waiting
        assert cache.bytes_used == 500

        monkeypatch.setattr(cache_module, "ROOM_S", 0.05)
        with pytest.raises(Exhausted, match="needs 600 bytes, but of the 1000 of the worker's cache 500 are in use"):
            await cache.pin([part(files, b"c" * 600)])
        with pytest.raises(Exhausted, match="has 1001 bytes, the worker's cache holds 1000"):
            await cache.pin([part(files, b"d" * 1001)])
        second.release()
        assert cache.bytes_used == 500


async def test_a_fetch_that_fails_leaves_nothing_and_can_be_tried_again(tmp_path: Path) -> None:
    files = MemoryFiles()
    async with opened(tmp_path, files) as cache:
        wanted = part(files, b"a" * 100 + b"b" * 100)
        lost = files.content.pop(wanted.blocks[1].block)
        with pytest.raises(Unavailable):
            await cache.pin([wanted])
        await until(lambda: on_disk(tmp_path) == {})
        assert cache.bytes_used == 0
        files.content[wanted.blocks[1].block] = lost
        (await cache.pin([wanted])).release()
        assert list(on_disk(tmp_path).values()) == [b"a" * 100 + b"b" * 100]


async def test_when_nobody_waits_any_more_the_fetch_ends(tmp_path: Path) -> None:
    files = MemoryFiles()
    files.gate.clear()
    async with opened(tmp_path, files) as cache:
        want = asyncio.create_task(cache.pin([part(files, b"a" * 300)]))
        await until(lambda: files.fetches != [])
        want.cancel()
        await until(lambda: cache.bytes_used == 0 and on_disk(tmp_path) == {})


async def test_a_folder_holds_all_parts_and_none_leaves_it(tmp_path: Path) -> None:
    files = MemoryFiles()
    async with opened(tmp_path, files) as cache:
        pin = await cache.pin([part(files, b"m", "model.onnx"), part(files, b"w", "weights/w.bin")])
        assert on_disk(tmp_path) == {f"{pin.folder}/model.onnx": b"m", f"{pin.folder}/weights/w.bin": b"w"}
        pin.release()
        for path in ("../x", "/etc/x", "a/../../x", "", "a\nb"):
            with pytest.raises(InvalidArgument):
                await cache.pin([part(files, b"x", path)])


async def test_what_an_earlier_process_left_is_removed_at_the_start(tmp_path: Path) -> None:
    (tmp_path / "cache" / "7" / "sub").mkdir(parents=True)
    (tmp_path / "cache" / "7" / "sub" / "torn").write_bytes(b"x")

    async with opened(tmp_path, MemoryFiles()):
        assert on_disk(tmp_path) == {}


async def test_what_is_fetched_ahead_takes_only_free_room_and_goes_first(tmp_path: Path) -> None:
    files = MemoryFiles()
    async with opened(tmp_path, files) as cache:
        await asyncio.gather(*(cache.prefetch([part(files, letter * 400)]) for letter in (b"a", b"b", b"c")))
        assert len(files.fetches) == 2
        assert cache.bytes_used == 800
        pin = await cache.pin([part(files, b"d" * 900)])
        assert cache.bytes_used == 900
        pin.release()


async def test_an_input_gets_only_the_blocks_that_tasks_need(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_module, "READ_AHEAD", 0)
    files, content = MemoryFiles(), b"".join(bytes([65 + n]) * 100 for n in range(6))
    async with opened(tmp_path, files) as cache:
        first = await cache.pin_input(part(files, content), [(250, 310), (0, 10)], is_plan=False)
        assert (tmp_path / first.path).read_bytes() == content[:100] + bytes(100) + content[200:400] + bytes(200)
        whole = await cache.pin_input(part(files, content), None, is_plan=False)
        assert (whole.path, (tmp_path / whole.path).read_bytes()) == (first.path, content)
        first.release()
        whole.release()
        (await cache.pin([part(files, b"z" * 1000)])).release()
        again = await cache.pin_input(part(files, content), [(0, 10)], is_plan=False)
        assert Path(again.path).name != Path(first.path).name  # a process may have the old file open


async def test_an_input_need_not_fit_into_the_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_module, "READ_AHEAD", 0)
    files, content = MemoryFiles(), b"".join(bytes([65 + n]) * 100 for n in range(30))
    async with opened(tmp_path, files) as cache:
        plan = await cache.pin_input(part(files, content), None, is_plan=True)
        assert (tmp_path / plan.path).read_bytes() == content
        plan.release()
        await until(lambda: not on_disk(tmp_path))
        for start in range(0, 3000, 150):
            pin = await cache.pin_input(part(files, content), [(start, start + 150), (0, 10)], is_plan=False)
            assert (tmp_path / pin.path).read_bytes()[start : start + 150] == content[start : start + 150]
            assert cache.bytes_used <= 1000
            pin.release()
        with pytest.raises(Exhausted):
            await cache.pin_input(part(files, content), None, is_plan=False)


class SlowFiles(MemoryFiles):
    """Each block of 1 MiB takes 5 s, as at 2 Mbit/s."""

    async def fetch(self, blocks, sink, *, what, timeout_s):
        async with asyncio.timeout(timeout_s):
            await asyncio.sleep(5 * len(blocks))
            await super().fetch(blocks, sink, what=what, timeout_s=timeout_s)


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_a_model_may_take_minutes_over_a_slow_link() -> None:
    files = SlowFiles()
    cache = Cache(MemoryDisk(), files)
    await cache.open()
    (await cache.pin([Part("model", "model", 25 << 20, 25 * files.add(bytes(1 << 20)))])).release()
    await cache.close()
