"""The cache, the folders of loaded models, and their packages."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version

import pytest

from idunno.base.errors import Conflict, DeadlineExceeded, InvalidArgument, PermissionDenied
from idunno.client.engines.trust import PinnedFile
from idunno.local import cache, folders, packages
from idunno.sdfs.core.block_id import block_id


def pinned(*blocks):
    return PinnedFile("model.txt", "stored", 1, tuple((block_id(block), len(block)) for block in blocks))


def serving(content, fetched):
    return lambda file, target: fetched.append(target.write(content))


def entries():
    return list(folders.root().glob("file-*"))


def test_a_file_is_fetched_once_however_many_ask_at_once(tmp_path):
    fetched, start = [], threading.Barrier(4)

    def copy(number):
        start.wait(30)
        cache.copy(pinned(b"ab", b"c"), tmp_path / str(number), serving(b"abc", fetched))
        return (tmp_path / str(number)).read_bytes()

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(copy, range(4))) == [b"abc"] * 4
    assert len(fetched) == 1


@pytest.mark.parametrize("damaged", [b"", b"ab", b"abX", b"Xbc and more"])
def test_a_half_written_or_changed_entry_is_fetched_again(tmp_path, damaged):
    fetched = []
    cache.copy(pinned(b"ab", b"c"), tmp_path / "first", serving(b"abc", fetched))
    entries()[0].write_bytes(damaged)
    cache.copy(pinned(b"ab", b"c"), tmp_path / "second", serving(b"abc", fetched))
    assert ((tmp_path / "second").read_bytes(), len(fetched)) == (b"abc", 2)


def test_other_bytes_than_the_pinned_ones_are_refused(tmp_path):
    with pytest.raises(Conflict):
        cache.copy(pinned(b"judged"), tmp_path / "copy", serving(b"swapped", []))
    assert (tmp_path / "copy").read_bytes() == b""


def test_the_wait_for_another_fetch_has_a_deadline(tmp_path, monkeypatch):
    cache.copy(pinned(b"a"), tmp_path / "copy", serving(b"a", []))
    monkeypatch.setattr(cache, "TRANSFER_S", 0)
    with folders.opened(entries()[0]) as held, folders.locked(held, 0, ""), pytest.raises(DeadlineExceeded):
        cache.copy(pinned(b"a"), tmp_path / "copy", serving(b"a", []))


def test_the_least_recently_used_entries_go(tmp_path, monkeypatch):
    for content in (b"aa", b"bb", b"cc"):
        cache.copy(pinned(content), tmp_path / "copy", serving(content, []))
    for entry in entries():
        os.utime(entry, (0, entry.read_bytes()[0]))
    cache.copy(pinned(b"aa"), tmp_path / "copy", None)
    for limit, kept in ((4, [b"aa", b"cc"]), (1, [b"aa"])):
        monkeypatch.setattr(cache, "BYTES_MAX", limit)
        cache.trim()
        assert sorted(entry.read_bytes() for entry in entries()) == kept


def test_a_folder_that_others_can_use_is_refused(tmp_path):
    root = folders.root()
    assert root.stat().st_mode & 0o777 == 0o700
    root.chmod(0o755)
    with pytest.raises(PermissionDenied):
        folders.root()
    root.rmdir()
    root.symlink_to(tmp_path)
    with pytest.raises(PermissionDenied):
        folders.root()


def test_only_the_folders_of_live_models_stay():
    live, killed = folders.ModelFolder(), folders.root() / "model-of-a-killed-process"
    killed.mkdir()
    dropped = folders.ModelFolder().path
    assert (live.path.exists(), killed.exists(), dropped.exists()) == (True, False, False)
    with pytest.raises(InvalidArgument):
        live.add("../outside")


def test_missing_and_different_packages_are_named(tmp_path):
    fine = ["xgboost", "xgboost-cpu>=1", "NumPy", 'other ; python_version < "3"', "constraint: unused==1", "--no-deps"]
    (tmp_path / "requirements.txt").write_text("\n".join(fine))
    assert packages.differences(tmp_path) == ""
    (tmp_path / "requirements.txt").write_text("numpy==0.1\nabsent>=2\nwheels/own-1.0-py3-none-any.whl")
    found = packages.differences(tmp_path)
    assert all(part in found for part in ("numpy==0.1", version("numpy"), "absent>=2", "own==1.0"))
