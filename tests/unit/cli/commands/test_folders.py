# Whole folders: what is stored, left out, deleted and said of them.
from __future__ import annotations

import os
from pathlib import Path

import click
import pytest

from idunno.base.errors import PermissionDenied
from idunno.cli.commands import files
from tests.unit.cli.support import Terminal


def test_a_folder_is_deleted_with_all_below_it_and_comes_back(idunno: Terminal) -> None:
    for name in ("fold/a", "fold/b/c", "fold/b/c", "folder"):
        idunno.fake.world.put(name, b"1")
    hint = "error: fold is a folder; to delete everything below it: `idunno delete fold/`"
    assert idunno("delete", "fold").error == hint
    assert "is a folder" not in idunno("delete", "nothing").error
    document = idunno.ok("delete", "fold/", "--json").json
    assert document == {"name": "fold/", "files": 2, "versions": 3, "refused": {}, "added": []}
    assert list(idunno.fake.world.files) == ["folder"]
    nothing = idunno("delete", "fold/")
    assert (nothing.status, "no file below fold/" in nothing.error) == (1, True)
    idunno.ok("trash", "restore", "fold/")
    idunno.ok("delete", "fold/b/c")
    told = "1 file below fold/ deleted, in the trash for a day, or until the disks need the space\n"
    assert idunno.ok("delete", "fold/").out == told


def test_what_is_refused_or_comes_while_a_folder_is_deleted_is_said(idunno: Terminal) -> None:
    world = idunno.fake.world
    for name in ("fold/a", "fold/mine", "fold/z"):
        world.put(name, b"1")
    world.trouble = lambda node, method: (
        PermissionDenied("fold/mine is bob's") if method == "file.delete" and len(world.asked(method)) == 2 else None
    )
    refused = idunno("delete", "fold/")
    assert (refused.status, refused.out.split(" deleted")[0]) == (1, "2 files below fold/")
    assert (
        refused.error == "error: 1 of 3 files below fold/ could not be deleted, the first because: fold/mine is bob's"
    )

    world.trouble = lambda node, method: None

    def after(method: str) -> None:
        if method == "file.delete":
            world.put("fold/new", b"1")

    world.after = after
    late = idunno("delete", "fold/", "--json")
    assert (late.status, late.json["added"]) == (1, ["fold/new"])
    assert "fold/new was stored below fold/ meanwhile" in late.error


@pytest.mark.parametrize(("answer", "left"), [("n", 3), ("y", 0)])
def test_many_files_go_only_with_consent(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch, answer: str, left: int
) -> None:
    asked: list[str] = []

    def confirm(text: str, **options: object) -> bool:
        asked.append(text)
        return answer == "y"

    monkeypatch.setattr(files, "ASK_FILES", 2)
    monkeypatch.setattr(click, "confirm", confirm)
    for name in ("a/1", "a/2", "a/3", "b/1", "b/2", "b/3"):
        idunno.fake.world.put(name, b"1")
    assert idunno("delete", "a/").status == 2
    monkeypatch.setattr("idunno.cli.common.running.can_ask", lambda: True)
    assert idunno("delete", "a/").status == (1 if left else 0)
    assert "3 files below a/" in asked[0]
    assert len([name for name in idunno.fake.world.files if name.startswith("a/")]) == left
    idunno.ok("delete", "b/", "--yes")
    assert len(asked) == 1


def test_what_cannot_be_stored_of_a_folder_is_said_all_at_once(idunno: Terminal, tmp_path: Path) -> None:
    folder = tmp_path / "f"
    (folder / "deep" / "empty").mkdir(parents=True)
    (folder / "a").write_bytes(b"1")
    (folder / "gone").symlink_to("nowhere")
    (folder / "again").symlink_to(folder)
    os.mkfifo(folder / "pipe")
    (folder / "line\nbreak").write_bytes(b"1")
    (folder / os.fsdecode(b"latin-\xfc")).write_bytes(b"1")

    refused = idunno("put", str(folder), "x")
    assert refused.status == 1
    for why in (
        f"{folder}/gone: a link to nowhere, which does not exist",
        f"{folder}/pipe: neither a file nor a folder",
        "control characters",
        "it is not UTF-8",
        "--skip-unreadable",
    ):
        assert why in refused.error
    assert idunno.fake.world.files == {}

    stored = idunno.ok("put", str(folder), "x", "--skip-unreadable")
    assert stored.out == "1 file, 1 B, below x/\n"
    assert f"links to folders are not followed: {folder}/again\n" in stored.err
    assert f"empty folders are not stored: {folder}/deep/empty\n" in stored.err
    assert f"{folder}/gone (a link to nowhere" in stored.err
    assert idunno("put", str(folder / "a"), "x", "--skip-unreadable").status == 2
    nothing = idunno.ok("put", str(folder / "deep" / "empty"), "y")
    assert (nothing.out, nothing.err.startswith("empty folders are not stored: ")) == ("0 files, 0 B, below y/\n", True)
    assert idunno("put", str(folder), "..").error.startswith("error: '..' is not a valid file name")


@pytest.mark.slow
def test_a_file_that_changes_or_goes_while_its_folder_is_stored_keeps_no_other_back(
    idunno: Terminal, tmp_path: Path
) -> None:
    """The first of each size is answered, and then the last of them is not what it was any more."""
    folder = tmp_path / "f"
    folder.mkdir()
    for name in ("a", "log", "old", "z"):
        (folder / name).write_bytes(bytes(9_000_000) if name in ("log", "old") else bytes(2_000_000))

    def after(method: str) -> None:
        with (folder / "log").open("ab") as log:
            log.write(b"another line")
        (folder / "old").unlink(missing_ok=True)

    idunno.fake.world.after = after
    outcome = idunno("put", str(folder), "x", "--json")
    assert outcome.status == 1
    assert outcome.json["files"] == 2
    assert list(outcome.json["left_out"]) == [f"{folder}/log", f"{folder}/old"]
    assert "changed while it was read" in outcome.json["left_out"][f"{folder}/log"]
    assert f"2 files of {folder} could not be stored" in outcome.error
    assert sorted(idunno.fake.world.files) == ["x/a", "x/z"]
    assert idunno("put", str(folder), "y", "--skip-unreadable").status == 0
