"""What a sandboxed app does to the links of its volume."""

import errno
import os
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest
from starlette import staticfiles

from idunno.sandbox.volumes.links import LinkGuard, link_paths
from idunno.sandbox.volumes.static_files import serve_links


@pytest.fixture(params=["one disk", "two disks"])
def top(request, tmp_path, monkeypatch):
    top, home, replace = tmp_path / "files", tmp_path / "home", os.replace

    def replace_on_one_disk(source, target):
        if Path(source).is_relative_to(top) != Path(target).is_relative_to(top):
            raise OSError(errno.EXDEV, "another disk")
        replace(source, target)

    top.mkdir()
    (home / "new").mkdir(parents=True)
    (home / "new/a").write_text("rows")
    monkeypatch.chdir(home)
    rename = replace if request.param == "one disk" else replace_on_one_disk
    with (
        patch.multiple(os, rename=rename, replace=rename, remove=os.remove, unlink=os.unlink, mkdir=os.mkdir),
        patch.multiple(shutil, rmtree=shutil.rmtree, move=shutil.move),
    ):
        LinkGuard(link_paths(top, ["index", "state.json"], home, home, [])).install()
        yield top


def test_a_file_is_renamed_into_the_volume_and_removed_from_it(top):
    os.replace(src="new/a", dst="state.json")
    assert (top / "state.json").read_text() == "rows"
    assert not os.listdir("new")
    os.remove(path="state.json")
    assert not (top / "state.json").exists()


def test_a_moved_folder_takes_the_place_of_a_removed_one(top):
    shutil.rmtree("index")
    shutil.move("new", "index")
    assert os.listdir(top / "index") == ["a"]


def test_a_moved_folder_goes_into_one_that_was_created_again(top):
    shutil.rmtree("index")
    os.mkdir("index")
    shutil.move("new", "index")
    assert os.listdir(top / "index") == ["new"]


def test_starlette_serves_the_paths_below_its_folder_and_no_others(tmp_path, monkeypatch):
    home = tmp_path / "home"
    links = link_paths(tmp_path / "files", ["static/uploads", "app.db"], home, home, [])
    (home / "app.db").touch()
    (home / "static/uploads/a").touch()
    (home / "static/uploads/link").symlink_to(home / "app.db")
    monkeypatch.setattr(staticfiles.StaticFiles, "lookup_path", staticfiles.StaticFiles.lookup_path)
    serve_links(links, staticfiles)
    files = staticfiles.StaticFiles(directory=home / "static")
    asked = ["uploads/a", "uploads/b", "uploads/link", "../app.db", "uploads/../../app.db", str(home / "app.db")]
    assert [path for path in asked if files.lookup_path(path)[1]] == ["uploads/a"]
