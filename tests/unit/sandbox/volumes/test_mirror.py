"""The mirror equals the files, and writes only what differs.

With `--basetemp` on XFS or Btrfs, it uses reflinks.
"""

import itertools
import json
import mmap
import os
import random
import shutil
import time
from contextlib import suppress
from pathlib import Path

import pytest

from idunno.sandbox.volumes import duplicates, mirror, packing, trees
from idunno.sandbox.volumes.mirror import Mirror

PAGE = mmap.PAGESIZE
DATA = random.Random(0).randbytes(2 * 1024**2)


@pytest.fixture
def top(tmp_path, monkeypatch):
    monkeypatch.setattr(trees, "sync", lambda path: None)
    (tmp_path / "files/data").mkdir(parents=True)
    return tmp_path / "files"


@pytest.fixture
def written(monkeypatch):
    """The lengths of the mirror's writes, without reflinks."""
    lengths, pwrite = [], os.pwrite
    monkeypatch.setattr(duplicates, "clone", lambda *files: False)
    monkeypatch.setattr(os, "pwrite", lambda file, data, at: lengths.append(len(data)) or pwrite(file, data, at))
    return lengths


def whole(content):
    files = {}
    for entry, pieces in content:
        files[entry] = bytearray(entry.size)
        for offset, data in pieces:
            files[entry][offset : offset + len(data)] = data
    return files


def updated(top):
    local = Mirror(top.with_name("mirror"))
    local.update(top, None)
    local.save()
    assert whole(local.content()) == whole(packing.content(top, None))
    return local


def write(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def punch(path, offset, length):
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory.madvise(mmap.MADV_REMOVE, offset, length)


def replace(path):
    shutil.copy2(path, path.with_name("new")).replace(path)


def exchange(top):
    shutil.copytree(top.rename(top.with_name("old")), top)
    shutil.rmtree(top.with_name("old"))


class App:
    """A writer that changes its files in every way."""

    def __init__(self, top, rng):
        self.top, self.rng, self.mapped = top, rng, {}

    def run(self):
        for _ in range(self.rng.randrange(4)):
            self.change(*(self.top / name for name in self.rng.sample(["a", "data/a", "data/b", "z"], 2)))
        for memory in self.mapped.values():
            if length := min(len(memory), memory.size()):
                memory[self.rng.randrange(length)] ^= 1
        if self.mapped and self.rng.random() < 0.3:
            self.mapped.popitem()[1].close()
        wait_for_tick(self.top.parent)

    def change(self, path, other):
        rng = self.rng
        if not path.exists() or not path.stat().st_size:
            path.write_bytes(rng.randbytes(rng.randrange(1, 9 * PAGE)))
        status = path.stat()
        match rng.choice(
            ["write", "hide", "truncate", "punch", "map", "replace", "rename", "link", "remove", "restore"]
        ):
            case "write":
                write(path, rng.randrange(20 * PAGE), rng.choice([rng.randbytes, bytes])(rng.randrange(3 * PAGE)))
            case "hide":
                write(path, 0, rng.randbytes(1))
                os.utime(path, ns=(0, status.st_mtime_ns))
            case "truncate":
                os.truncate(path, rng.choice([0, 2 * PAGE, rng.randrange(20 * PAGE)]))
            case "punch":
                punch(path, rng.randrange(0, status.st_size, PAGE), rng.randint(1, 4) * PAGE)
            case "map":
                with open(path, "r+b") as file:
                    self.mapped[status.st_ino] = mmap.mmap(file.fileno(), 0)
            case "replace":
                replace(path)
            case "rename":
                path.replace(other)
            case "link":
                other.unlink(missing_ok=True)
                other.hardlink_to(path)
            case "remove":
                path.unlink()
            case "restore":
                exchange(self.top)


def wait_for_tick(folder):
    """The next change gets another time, so no file needs to count as recent."""
    os.utime(folder)
    before_ns = folder.stat().st_ctime_ns
    while folder.stat().st_ctime_ns == before_ns:
        os.utime(folder)


def interrupted(function, at, interruption):
    calls = itertools.count()

    def call(*arguments):
        if next(calls) == at:
            interruption()
        return function(*arguments)

    return call


def die():
    raise SystemExit


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(24))
def test_the_mirror_equals_the_files_after_any_changes_and_deaths(top, monkeypatch, seed):
    monkeypatch.setattr(mirror, "RECENT_NS", -(10**9) if seed % 3 else mirror.RECENT_NS)
    monkeypatch.setattr(mirror, "CLONED_BYTES_MIN", 4 * PAGE)
    monkeypatch.setattr(duplicates, "BLOCK_BYTES", 2 * PAGE)
    if seed % 5 == 0:
        monkeypatch.setattr(duplicates, "_punch_hole", lambda *where: False)
    rng, by_digest = random.Random(seed), {}
    app = App(top, rng)
    for _ in range(20):
        app.run()
        local = Mirror(top.with_name("mirror"))
        with suppress(SystemExit):
            with monkeypatch.context() as patches:
                patches.setattr(os, "pread", interrupted(os.pread, rng.randrange(12), rng.choice([app.run, die])))
                local.update(top, None, app.mapped)
            app.run()
            local.update(top, None, app.mapped, is_paused=True)
            files = whole(packing.content(top, None))
            app.run()
            local.save()
            assert whole(local.content()) == files
            assert by_digest.setdefault(local.digest(), files) == files


def test_a_folder_that_comes_back_after_an_unsaved_update_is_mirrored_again(top, monkeypatch):
    monkeypatch.setattr(mirror, "RECENT_NS", -(10**9))
    (top / "a").write_text("first")
    updated(top)
    aside = top.rename(top.with_name("aside"))
    top.mkdir()
    (top / "a").write_text("other")
    Mirror(top.with_name("mirror")).update(top, None)
    (top / "a").unlink()
    assert b"first" in whole(updated(aside.rename(top)).content()).values()


CHANGES = {
    "a write": lambda top: write(top / "data/a", 10**6, b"row"),
    "an append": lambda top: write(top / "data/a", len(DATA), b"row"),
    "a truncation": lambda top: os.truncate(top / "data/a", 10**6),
    "a hole": lambda top: punch(top / "data/a", PAGE, 1024**2),
    "a replacement": lambda top: replace(top / "data/a"),
    "a renamed folder": lambda top: (top / "data").rename(top / "other"),
    "a restore": exchange,
    "a reboot": lambda top: next(top.with_name("mirror").glob("index-*")).unlink(),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_small_change_needs_few_writes_and_little_room(top, written, monkeypatch, change):
    (top / "data/a").write_bytes(DATA)
    updated(top)
    assert sum(written) == len(DATA)
    CHANGES[change](top)
    usage = shutil.disk_usage(top)._replace(free=duplicates.BLOCK_BYTES)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    local = updated(top)
    assert sum(written) <= len(DATA) + duplicates.BLOCK_BYTES
    assert [list(pieces) for _, pieces in local.content()] == [list(pieces) for _, pieces in packing.content(top, None)]


def test_a_mirror_of_release_0_6_0_is_taken_over(top, written):
    (top / "a").write_bytes(DATA)
    status, folder = (top / "a").stat(), top.with_name("mirror")
    folder.mkdir()
    (folder / str(status.st_ino)).write_bytes(b"old" + DATA[3:])
    index = {status.st_ino: [f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}", True]}
    (folder / f"index-{Path('/proc/sys/kernel/random/boot_id').read_text().strip()}").write_text(json.dumps(index))
    updated(top)
    assert written == [duplicates.BLOCK_BYTES]
    assert len(os.listdir(folder)) == 2


@pytest.mark.usefixtures("written")
def test_a_large_file_that_comes_to_rest_is_not_read_in_the_pause(top, monkeypatch):
    monkeypatch.setattr(mirror, "LARGE_BYTES", len(DATA))
    (top / "a").write_bytes(DATA)
    local = updated(top)
    wait_for_tick(top.parent)
    monkeypatch.setattr(time, "sleep", lambda seconds: write(top / "a", 0, b"busy"))
    assert not local.settle(top)
    clock_ns = [time.time_ns()]
    monkeypatch.setattr(time, "time_ns", lambda: sum(clock_ns))
    monkeypatch.setattr(time, "sleep", lambda seconds: clock_ns.append(round(seconds * 10**9)))
    assert not local.settle(top, [(top / "a").stat().st_ino])
    assert local.settle(top)
    local.update(top, None)
    assert not local.settle(top)
    monkeypatch.setattr(duplicates, "patch", lambda *files: pytest.fail("it was read"))
    local.update(top, None, is_paused=True)
    assert whole(local.content()) == whole(packing.content(top, None))


def test_writes_after_a_copy_do_not_count_twice_for_the_size_limit(top):
    (top / "a").write_bytes(DATA)
    before = trees.stored_bytes(top)
    updated(top)
    for offset in range(0, len(DATA), 100_000):
        write(top / "a", offset, b"row")
    assert trees.stored_bytes(top) == before
