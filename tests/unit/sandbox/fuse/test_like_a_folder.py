"""The same random operations give the same outcomes and files on a mount and in a plain folder."""

import ctypes
import os
import stat
import subprocess

import pytest

from idunno.sandbox.fuse import forgetting, protocol
from idunno.sandbox.fuse.observer import Observer
from tests.unit.sandbox.fuse.mounts import mounted, private_mounts
from tests.unit.sandbox.fuse.operations import digest, play, tree

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("IDUNNO_FUSE_SEEDS", "1")))
STEPS = 1200
USER = 1000


class Witness(Observer):
    """Knows the folder only from what it is told, and from the status of the files concerned."""

    def __init__(self, top):
        self.top = top
        self.inodes = {}  # by path
        self.rights = {}
        self.contents = {}
        self.wrong_paths = []

    def tree(self):
        found, first_names = {}, {}
        for path, inode in sorted(self.inodes.items(), key=lambda item: item[0].split("/")):
            content = self.contents[inode]
            content = digest(content) if isinstance(content, bytearray) else content
            found[path] = *self.rights[inode], first_names.setdefault(inode, path), content
        return found

    def on_create(self, path):
        status = (self.top / path).lstat()
        if status.st_nlink == 1 or stat.S_ISDIR(status.st_mode):
            target = os.readlink(self.top / path) if stat.S_ISLNK(status.st_mode) else None
            self.contents[status.st_ino] = bytearray() if stat.S_ISREG(status.st_mode) else target
        self.inodes[path] = status.st_ino
        self.rights[status.st_ino] = status.st_mode, status.st_uid, status.st_gid

    def on_remove(self, path):
        del self.inodes[path]

    def on_rename(self, old, new):
        moved, replaced = self._take(old), self._take(new)
        self.inodes |= {new + rest: inode for rest, inode in moved.items()}
        if os.path.lexists(self.top / old):
            self.inodes |= {old + rest: inode for rest, inode in replaced.items()}

    def on_write(self, file, offset, data):
        content = self._content(file)
        content += bytes(max(0, offset - len(content)))
        content[offset : offset + len(data)] = data

    def on_resize(self, file, size, *, begins_rewrite):
        content = self._content(file)
        content[:] = content[:size].ljust(size, b"\0")

    def on_status(self, file):
        if path := next((path for path, inode in self.inodes.items() if inode == file.inode), None):
            status = (self.top / path).lstat()
            self.rights[file.inode] = status.st_mode, status.st_uid, status.st_gid

    def _content(self, file):
        if file.path is not None and self.inodes.get(file.path) != file.inode:
            self.wrong_paths.append(file.path)
        return self.contents[file.inode]

    def _take(self, top):
        paths = [path for path in self.inodes if f"{path}/".startswith(f"{top}/")]
        return {path.removeprefix(top): self.inodes.pop(path) for path in paths}


@pytest.fixture
def disks(tmp_path):
    """Makes two empty folders. With a size, each is a tmpfs."""

    def make(size=""):
        for name in ("plain", "backing"):
            (tmp_path / name).mkdir()
            if size:
                subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", tmp_path / name], check=True)
            (tmp_path / name).chmod(0o777)
        return tmp_path / "plain", tmp_path / "backing"

    with private_mounts():
        yield make


def assert_same(outcomes, expected):
    for step, (outcome, wanted) in enumerate(zip(outcomes, expected, strict=True)):
        assert outcome == wanted, f"step {step}"


def compare(plain, backing, seed, *, caches=True, helper=0, **options):
    steps = STEPS if caches else STEPS // 4
    expected = play(plain, seed, steps, **options)
    witness = Witness(backing)
    with mounted(plain.with_name("mount"), {"": backing}, None if helper else witness, caches=caches) as mount:
        mount.call(lambda: (ctypes.CDLL(None).setfsgid(helper), ctypes.CDLL(None).setfsuid(helper)))
        outcomes = play(mount.path, seed, steps, **options)
        assert_same(outcomes, expected)
        if not helper:
            assert tree(mount.path) == tree(plain)
    assert tree(backing) == tree(plain)
    if not helper:
        assert witness.tree() == tree(plain)
        assert not witness.wrong_paths
    return outcomes


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("caches", [True, False])
def test_for_one_user(disks, seed, caches):
    compare(*disks(), seed, caches=caches)


@pytest.mark.parametrize("seed", SEEDS)
def test_for_several_users(disks, seed):
    compare(*disks(), 100 + seed, users=(0, USER, USER + 1))


@pytest.mark.parametrize("seed", SEEDS)
def test_without_root(disks, seed):
    compare(*disks(), 200 + seed, helper=USER, users=(USER,))


@pytest.mark.parametrize("seed", SEEDS)
def test_below_an_overlay(disks, tmp_path, seed):
    def play_over(top):
        for folder in (top / "upper", top / "work", merged := tmp_path / f"over-{top.name}"):
            folder.mkdir()
        options = f"userxattr,lowerdir={lower},upperdir={top}/upper,workdir={top}/work"
        subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", merged], check=True)
        # Two names of a file share no locks there, and no pages while both are open.
        outcomes = play(merged, 500 + seed, STEPS, without=("lock", "flock", "map", "read"))
        return outcomes, tree(merged)

    plain, backing = disks()
    # It has no files: on any disk, links to an overlay's copies behave differently in each kernel.
    lower = tmp_path / "lower"
    for folder in ("b/a/c", "b/b", "c/d"):
        (lower / folder).mkdir(parents=True)
    with mounted(tmp_path / "mount", {"": backing}, overlaid=[""]) as mount:
        (outcomes, files), (expected, expected_files) = play_over(mount.path), play_over(plain)
    assert_same(outcomes, expected)
    assert files == expected_files


@pytest.mark.parametrize("seed", SEEDS)
def test_on_a_full_disk(disks, seed):
    # A mapping of a full tmpfs raises SIGBUS.
    outcomes = compare(*disks("300k"), 300 + seed, without=("map",))
    writes = [(arguments[1], outcome) for name, arguments, outcome in outcomes if name in ("write", "pwrite")]
    assert any(outcome == "ENOSPC" for _, outcome in writes)
    assert any(isinstance(outcome, int) and outcome < size for size, outcome in writes)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("pruning_minor", [protocol.PRUNING_MINOR, 1000], ids=["this kernel", "an older one"])
def test_while_the_kernel_forgets(disks, seed, pruning_minor, monkeypatch):
    monkeypatch.setattr(protocol, "PRUNING_MINOR", pruning_minor)
    monkeypatch.setattr(forgetting, "NODES_MAX", 4)
    monkeypatch.setattr(forgetting, "SHARE_TO_FORGET", 2)
    compare(*disks(), 400 + seed)
