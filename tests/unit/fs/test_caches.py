# Writing through fsspec's caches, which write a local file first: only a whole one replaces what is
# stored.
from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import fsspec
import pytest

from idunno.fs import IdunnoFileSystem
from tests.support.fake_cluster import FakeCluster

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*not stored, because:RuntimeWarning"
)  # said of what is left on purpose

GOOD = b"the good one"
CACHES = pytest.mark.parametrize("cache", ["simplecache", "filecache"])


@pytest.fixture(autouse=True)
def good(fake: FakeCluster) -> None:
    fake.world.put("a", GOOD)


def options(cache: str, directory: Path) -> dict[str, Any]:
    return {cache: {"cache_storage": str(directory)}, "idunno": {"where": "/fake"}}


@CACHES
@pytest.mark.parametrize(("mode", "half"), [("wb", b"ha"), ("w", "ha")])
def test_half_a_file_in_a_cache_replaces_nothing(
    fs: IdunnoFileSystem, tmp_path: Path, cache: str, mode: str, half: bytes | str
) -> None:
    def write(*, fail: bool) -> None:
        with fsspec.open(f"{cache}::idunno://a", mode, **options(cache, tmp_path)) as file:
            file.write(half)
            if fail:
                raise KeyError

    with pytest.raises(KeyError), pytest.warns(RuntimeWarning, match=r"^a: not stored, because KeyError\(\)"):
        write(fail=True)
    assert fs.cat_file("a") == GOOD
    with fsspec.open(f"{cache}::idunno://a", **options(cache, tmp_path)) as file:
        assert file.read() == GOOD  # not the half, from the cache
    try:
        raise ValueError
    except ValueError:
        write(fail=False)
    assert fs.cat_file("a") == b"ha"


def cached(cache: str, directory: Path) -> Any:
    return fsspec.core.url_to_fs(f"{cache}::idunno://a", **options(cache, directory))[0]


@CACHES
@pytest.mark.parametrize(("mode", "half"), [("wb", b"ha"), ("w", "ha"), ("ab", b"ha"), ("a", "ha")])
def test_half_a_file_that_the_cache_itself_has_opened_replaces_nothing(
    fs: IdunnoFileSystem, tmp_path: Path, cache: str, mode: str, half: bytes | str
) -> None:
    def write() -> None:
        with cached(cache, tmp_path).open("a", mode) as file:
            file.write(half)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), pytest.warns(RuntimeWarning, match="^a: not stored") as said:
        write()
    assert [warning.filename for warning in said] == [__file__]
    assert fs.cat_file("a") == cached(cache, tmp_path).cat_file("a") == GOOD


@CACHES
def test_several_files_in_a_cache_are_stored_once_and_only_whole(fake: FakeCluster, tmp_path: Path, cache: str) -> None:
    def write(*, fail: bool) -> None:
        with fsspec.open_files(f"{cache}::idunno://part*", "wb", num=2, **options(cache, tmp_path)) as files:
            for file in files:
                file.write(b"all")
            if fail:
                raise KeyError

    with pytest.raises(KeyError):
        write(fail=True)
    assert list(fake.world.files) == ["a"]
    write(fail=False)
    assert [stored.content for name in ("part0", "part1") for stored in fake.world.files[name]] == [b"all", b"all"]


@CACHES
def test_creating_through_a_cache_replaces_nothing(fs: IdunnoFileSystem, tmp_path: Path, cache: str) -> None:
    def create(name: str) -> None:
        with fsspec.open(f"{cache}::idunno://{name}", "xb", **options(cache, tmp_path)) as file:
            file.write(b"mine")

    with pytest.raises(FileExistsError):
        create("a")
    assert fs.cat_file("a") == cached(cache, tmp_path).cat_file("a") == GOOD
    create("b")
    assert fs.cat_file("b") == b"mine"


def test_the_transaction_of_a_cache_stores_only_closed_files(fs: IdunnoFileSystem, tmp_path: Path) -> None:
    cache = cached("simplecache", tmp_path)
    with pytest.raises(ValueError, match="a: still open"), cache.transaction:
        cache.open("a", "wb").write(b"ha")
    with pytest.raises(FileExistsError), cache.transaction, cache.open("a", "xb") as file:
        file.write(b"mine")
    assert fs.cat_file("a") == GOOD
    with cache.transaction:
        cache.pipe_file("a", b"new")
    assert fs.cat_file("a") == b"new"


def test_what_is_put_while_an_exception_is_on_its_way_is_stored(fs: IdunnoFileSystem, tmp_path: Path) -> None:
    class Reporting:
        def __enter__(self) -> None: ...

        def __exit__(self, kind: object, error: object, trace: object) -> None:
            (tmp_path / "report").write_text(repr(error))
            fs.put_file(tmp_path / "report", "report")

    with pytest.raises(KeyError), Reporting():
        raise KeyError(7)
    assert fs.cat_file("report") == b"KeyError(7)"


def test_nothing_is_stored_from_a_cache_whose_disk_is_full(
    fs: IdunnoFileSystem, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A text file that could not write its end forgets the error: dropped after that, it is closed
    and put like a whole one."""
    full = os.statvfs_result((4096, 4096, 1_000_000, 10, 10, 100, 100, 100, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda path: full)
    file = fsspec.open("simplecache::idunno://a", "w", **options("simplecache", tmp_path)).open()
    file.write("half")
    with pytest.raises(OSError, match="the disk of fsspec's cache is full"):
        file.close()
    assert fs.cat_file("a") == GOOD
    assert list(tmp_path.iterdir()) == []
