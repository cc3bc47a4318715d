"""The first fill of a volume's paths."""

import os
import shutil
from unittest.mock import patch

import pytest

from idunno.sandbox.volumes.links import link_paths
from idunno.sandbox.volumes.places import Places
from tests.containers.engine import write_files


@pytest.fixture
def top(tmp_path):
    (tmp_path / "files").mkdir()
    return tmp_path / "files"


@pytest.fixture
def data(tmp_path):
    folder = tmp_path / "home/project/data"
    folder.mkdir(parents=True)
    for name in ("a.db", "b.txt"):
        (folder / name).write_text("project")
    return folder


def test_a_path_is_filled_once_and_a_hidden_change_is_named_once(top, data):
    warnings = []
    (Places(top, warnings.append).prepare("data", data).path / "a.db").unlink()
    (data / "b.txt").write_text("newer")
    for _ in range(2):
        Places(top, warnings.append).prepare("data", data)
    assert [path.read_text() for path in (top / "data").iterdir()] == ["project"]
    assert len(warnings) == 1


@pytest.mark.parametrize(
    ("brought", "is_hidden"),
    [
        ({"hub/models--b/refs/main": "b1", "xet/logs/2.log": "line"}, False),
        ({"hub/models--a/refs/main": "a1"}, False),
        ({"hub/models--a/refs/main": "a2"}, True),
        ({"hub/models--b/refs/main": "b1", "labels.csv": "cat"}, True),
    ],
)
def test_a_cache_is_warned_of_only_if_it_hides_a_file(top, tmp_path, brought, is_hidden):
    warnings = []
    for number, files in enumerate([{"hub/models--a/refs/main": "a1", "xet/logs/1.log": "line"}, brought]):
        Places(top, warnings.append).prepare("hf", write_files(tmp_path / str(number), files))
    assert bool(warnings) == is_hidden


def test_an_interrupted_fill_is_repeated(top, data):
    with patch.object(shutil, "copyfile", side_effect=OSError("full")), pytest.raises(OSError, match="full"):
        Places(top, print).prepare("data", data)
    assert not (top / "data").exists()
    assert len(os.listdir(Places(top, print).prepare("data", data).path)) == 2


def test_a_wider_path_keeps_the_files_of_the_narrower_one(top, data):
    Places(top, print).prepare("data/a.db", data / "a.db").path.write_text("rows")
    folder = Places(top, print).prepare("data", data).path
    assert {path.name: path.read_text() for path in folder.iterdir()} == {"a.db": "rows", "b.txt": "project"}


@pytest.mark.parametrize(("path", "is_file"), [("x.db", True), ("x.db/", False), (".chroma", False), ("v1.2", False)])
def test_a_new_path_is_an_empty_folder_or_a_missing_file(top, data, path, is_file):
    place = Places(top, print).prepare(path, data / "none")
    assert (place.is_file, place.path.exists()) == (is_file, not is_file)


def test_a_link_in_the_volume_is_no_place(top, data):
    (top / "data").symlink_to(data)
    with pytest.raises(OSError, match="through a link"):
        Places(top, print).prepare("data/new", data / "new")


def test_the_sandbox_has_an_absolute_path_only_after_a_container(top, data):
    with pytest.raises(OSError, match="only a container"):
        link_paths(top, ["/app/data"], data.parent, data.parents[1], [])
    (Places(top, print).prepare("/app/data", data, ["data", "/app/data"]).path / "a.db").write_text("rows")
    link_paths(top, ["/app/data"], data.parent, data.parents[1], [])
    assert (data / "a.db").read_text() == "rows"


def test_a_folder_with_the_app_is_refused(top, data):
    with pytest.raises(OSError, match="own code"):
        link_paths(top, ["data"], data.parent, data.parents[1], [data / "app.py"])


def test_a_wider_path_brings_a_journal_only_with_its_database(top, data):
    Places(top, print).prepare("data/a.db", data / "a.db")
    for name in ("a.db-wal", "c.db", "c.db-wal"):
        (data / name).touch()
    assert sorted(os.listdir(Places(top, print).prepare("data", data).path)) == ["a.db", "b.txt", "c.db", "c.db-wal"]


@pytest.mark.parametrize(("written", "added"), [([], ["a.db", "b.txt", "bert"]), (["rows"], ["bert"])])
def test_downloads_arrive_after_a_start_that_lacked_them(top, data, written, added):
    place = Places(top, print).prepare("data", data / "none").path
    for name in written:
        (place / name).touch()
    (data / "bert").mkdir()
    for name in ("config.json", "w.pt"):
        (data / "bert" / name).write_text("fetched")
    Places(top, print).prepare("data", data)
    assert sorted(os.listdir(place)) == [*added, *written]
    assert sorted(os.listdir(place / "bert")) == ["config.json", "w.pt"]


def test_a_fill_has_each_file_of_a_cache_once(top, data, tmp_path):
    (tmp_path / "large").write_text("weights")
    (data / "blob").symlink_to(tmp_path / "large")
    (data / "w.pt").symlink_to("blob")
    link_paths(top, ["~/data"], data.parent, data.parent, [])
    (tmp_path / "large").unlink()
    assert (data / "w.pt").is_symlink()
    assert (data / "w.pt").read_text() == "weights"


def test_a_duckdb_file_as_a_path_gets_a_warning(top, data):
    warnings = []
    (data / "a.db").write_bytes(b"12345678DUCK")
    Places(top, warnings.append).prepare("a.db", data / "a.db")
    assert "db/a.db" in warnings[0]


def test_deleted_weights_stay_deleted_and_new_ones_arrive_with_their_settings(top, data):
    (data / "old.pt").write_text("weights")
    place = Places(top, print).prepare("data", data).path
    (place / "old.pt").unlink()
    for folder in (place, data):  # the app makes it before its download fails
        (folder / "bert").mkdir()
    for name in ("config.json", "w.pt"):
        (data / "bert" / name).write_text("fetched")
    Places(top, print).prepare("data", data)
    assert not (place / "old.pt").exists()
    assert sorted(os.listdir(place / "bert")) == ["config.json", "w.pt"]


def test_a_rollback_from_a_version_without_files_does_not_fill_an_emptied_path(top, data):
    shutil.rmtree(Places(top, print).prepare("data", data).path)
    Places(top, print).prepare("data", data / "none")
    assert not os.listdir(Places(top, print).prepare("data", data).path)


def test_a_late_fill_goes_on_after_an_interruption(top, data):
    place = Places(top, print).prepare("data", data / "none").path
    copy = shutil.copyfile

    def copy_one(source, target):
        if os.listdir(place):
            raise OSError("full")
        copy(source, target)

    with patch.object(shutil, "copyfile", copy_one), pytest.raises(OSError, match="full"):
        Places(top, print).prepare("data", data)
    assert sorted(os.listdir(Places(top, print).prepare("data", data).path)) == ["a.db", "b.txt"]
