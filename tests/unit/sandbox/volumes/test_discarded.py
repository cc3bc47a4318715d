"""Which files of an ended process count, and how a first fill lays them over the version's."""

import contextlib
import os
import random
import sqlite3
from pathlib import PurePath

import pytest

from idunno.sandbox.volumes import discarded
from idunno.sandbox.volumes.changes import CHANGES_MAX, Change, most_telling
from idunno.sandbox.volumes.discarded import Takeover
from idunno.sandbox.volumes.places import Places


def write(folder, files):
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def read(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


class Fill:
    def __init__(self, folder, version, written, *, is_whole):
        self.top, self.version = write(folder / "volume", {}), write(folder / "version", version)
        self.written, self._is_whole = write(folder / "the-set/files", written), is_whole

    def prepare(self, path):
        takeover = Takeover.of(str(self.written), self.version, PurePath(path), is_whole=self._is_whole)
        return Places(self.top, print).prepare(path, self.version / path, takeover=takeover).path

    @property
    def taken(self):
        return Places(self.top, print).taken_from("the-set")


def test_a_layer_is_laid_over_the_image_with_its_deletions(tmp_path):
    image = dict.fromkeys(["data/same", "data/changed", "data/deleted", "data/reset/old", "data/was-folder/a"], "image")
    layer = ["data/changed", "data/new/a", "data/.wh.deleted", "data/reset/.wh..wh..opq", "data/was-folder"]
    fill = Fill(tmp_path, image, dict.fromkeys(layer, "app"), is_whole=False)
    assert read(fill.prepare("data")) == {"same": "image", "changed": "app", "new/a": "app", "was-folder": "app"}
    assert fill.taken == ["data"]


def test_a_sandbox_folder_is_whole_except_for_the_large_files_of_its_version(tmp_path):
    fill = Fill(tmp_path, {"data/deleted": "version"}, {"data/new": "app"}, is_whole=True)
    (fill.version / "data/large").write_text("weights")
    (fill.written / "data/large").symlink_to("/gone/given/0/data/large")
    assert read(fill.prepare("data")) == {"new": "app", "large": "weights"}


@pytest.mark.parametrize(("is_whole", "deletion"), [(True, {}), (False, {".wh.a.db-wal": ""})])
def test_a_database_gets_its_own_journal_and_never_that_of_its_version(tmp_path, is_whole, deletion):
    version = {"a.db": "version", "a.db-wal": "version"}
    fill = Fill(tmp_path, version, {"a.db": "app", "a.db-journal": "app", **deletion}, is_whole=is_whole)
    fill.prepare("a.db")
    fill.prepare("a.db")
    assert {name: text for name, text in read(fill.top).items() if "a.db" in name} == {
        "a.db": "app",
        "a.db-journal": "app",
    }


@pytest.mark.parametrize("is_whole", [True, False])
def test_no_link_of_a_set_is_followed(tmp_path, is_whole):
    write(tmp_path / "secret", {"key": "of the node", "data/key": "of the node"})
    fill = Fill(tmp_path, {}, {"uploads/a": "app"}, is_whole=is_whole)
    for link, target in {"uploads/out": "../../../secret", "app": "../../secret"}.items():
        (fill.written / link).symlink_to(target)
    assert os.listdir(fill.prepare("app/data")) == []
    assert (fill.prepare("uploads") / "out").is_symlink()
    assert fill.taken == ["uploads"]


def test_a_volume_keeps_its_own_files_and_does_not_claim_the_others(tmp_path):
    written = {"a.db": "app", "data/b.db": "app", "data/b.db-wal": "app", "data/c": "app"}
    fill = Fill(tmp_path, {"a.db": "volume", "data/b.db": "volume"}, written, is_whole=True)
    for path in ("a.db", "data/b.db"):
        Places(fill.top, print).prepare(path, fill.version / path)
    assert fill.prepare("a.db").read_text() == "volume"
    assert read(fill.prepare("data")) == {"b.db": "volume", "c": "app"}
    assert fill.taken == []


def test_a_path_that_the_process_has_not_written_comes_from_the_version(tmp_path):
    fill = Fill(tmp_path, {"data/a": "version"}, {}, is_whole=True)
    assert read(fill.prepare("data")) == {"a": "version"}


def test_a_set_keeps_only_the_files_of_its_process(tmp_path):
    write(tmp_path, {"own/a.db": "", "own/output": "rows of a job", "given/0/input": "", "record": ""})
    assert set(discarded.tidy(tmp_path, ["output", "absent"])) == {tmp_path / "given", tmp_path / "files/output"}
    assert (tmp_path / "files/a.db").exists()


def test_changes_leave_out_temporary_files_and_what_a_volume_has(tmp_path):
    write(
        tmp_path, {"app.log": "x", "tmp/a.png": "x", "b.db-wal": "", "c.db-wal": "rows", "taken/a": "x", "taken2": "x"}
    )
    with contextlib.closing(sqlite3.connect(tmp_path / "store")) as database:
        database.execute("create table rows (a)")
    size, changes = discarded.changes_in(tmp_path, 0, ["taken"])
    assert {one.path: one.is_database for one in changes} == {"store": True, "c.db": True, "taken2": False}
    assert size == (tmp_path / "store").stat().st_size + 5
    assert discarded.changes_in(tmp_path, 2**63, []) == (0, [])


@pytest.mark.parametrize("seed", range(3))
def test_newer_uploads_hide_no_database_or_index(seed):
    rare = [Change(1, "a.db", is_database=True), Change(2, "index/a.pkl"), Change(3, "notes.json")]
    changes = rare + [Change(10 + number, f"uploads/2027-{number}/{number}.png") for number in range(500)]
    random.Random(seed).shuffle(changes)
    listed = most_telling(changes)
    assert listed[0] == rare[0]
    assert set(rare) < set(listed[:4])
    assert len(listed) == CHANGES_MAX
