# What is there by that very name is no pattern, in the store as on the local disk.
from __future__ import annotations

from pathlib import Path

import pytest

from idunno.fs import IdunnoFileSystem
from tests.support.fake_cluster import FakeCluster

NAME = "001_x_by[22]"  # as a pattern it would stand for 001_x_by2


def local_files(folder: Path) -> list[str]:
    return sorted(path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file())


@pytest.mark.parametrize("to_path", [str, Path])
def test_a_local_file_with_the_name_of_a_pattern_is_put(
    fake: FakeCluster, fs: IdunnoFileSystem, tmp_path: Path, to_path: type
) -> None:
    (tmp_path / NAME).write_bytes(b"there")
    for target in ("x", "d/", NAME):
        fs.put(to_path(tmp_path / NAME), target)
    fs.upload(to_path(tmp_path / NAME), "d")  # which is a directory now
    fs.put([str(tmp_path / NAME)], "list/")
    assert sorted(fake.world.files) == [NAME, f"d/{NAME}", f"list/{NAME}", "x"]
    assert fs.cat_file(NAME) == b"there"


def test_a_local_folder_with_the_name_of_a_pattern_is_put_with_its_files(
    fake: FakeCluster, fs: IdunnoFileSystem, tmp_path: Path
) -> None:
    (tmp_path / NAME / "sub").mkdir(parents=True)
    for name in ("a", "sub/b[1]"):
        (tmp_path / NAME / name).write_bytes(b"")
    fs.put(str(tmp_path / NAME), "new", recursive=True)
    fs.put(str(tmp_path / NAME), "new", recursive=True)  # now it is there, and they go into it
    fs.put(f"{tmp_path / NAME}/", "flat/", recursive=True)
    assert sorted(fake.world.files) == [
        *("flat/a", "flat/sub/b[1]"),
        *(f"new/{NAME}/a", f"new/{NAME}/sub/b[1]", "new/a", "new/sub/b[1]"),
    ]
    fs.put(str(tmp_path / NAME), "nothing")  # as every folder without `recursive`
    assert not fs.exists("nothing")


def test_a_local_pattern_still_is_one(fake: FakeCluster, fs: IdunnoFileSystem, tmp_path: Path) -> None:
    for name in ("a1", "a2", "b"):
        (tmp_path / name).write_bytes(b"")
    fs.put(f"{tmp_path}/a[12]", "d/")
    assert sorted(fake.world.files) == ["d/a1", "d/a2"]
    with pytest.raises(FileNotFoundError):
        fs.put(f"{tmp_path}/c[12]", "d/")


def test_a_stored_file_with_the_name_of_a_pattern_is_fetched_copied_and_moved_to_the_name_that_is_given(
    fake: FakeCluster, fs: IdunnoFileSystem, tmp_path: Path
) -> None:
    fake.world.put(NAME, b"there")
    fs.get(NAME, str(tmp_path / "x"))
    fs.download(NAME, f"{tmp_path}/d/")
    fs.get(NAME, str(tmp_path / "d"))
    assert local_files(tmp_path) == [f"d/{NAME}", "x"]
    fs.cp(NAME, "copy")
    fs.mv(NAME, "moved")
    assert sorted(fake.world.files) == ["copy", "moved"]
    fake.world.put(f"{NAME}/a", b"")
    fs.get(NAME, str(tmp_path / "tree"), recursive=True)
    fs.cp(NAME, "tree", recursive=True)
    assert local_files(tmp_path / "tree") == ["a"]
    assert fs.find("tree") == ["tree/a"]
