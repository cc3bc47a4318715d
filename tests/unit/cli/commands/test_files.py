# `idunno put`, `get`, `ls` and the other commands of files.
from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.fake_cluster import CREATED
from tests.unit.cli.support import Terminal


def test_put_and_get_of_a_file(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"hello")
    put = idunno.ok("put", str(tmp_path / "a"), "x/a", "--json").json
    assert list(put)[:8] == ["name", "version", "size", "blocks", "replicas", "degraded", "copies", "why"]
    assert (put["name"], put["version"], put["size"], put["replicas"]) == ("x/a", 1, 5, ["n1", "n2"])
    assert put["seconds"] >= 0
    got = idunno.ok("--json", "get", "x/a", str(tmp_path / "b")).json
    assert list(got) == ["name", "version", "size", "seconds"]
    assert (tmp_path / "b").read_bytes() == b"hello"
    assert "x/a version 1: 5 B" in idunno.ok("get", "x/a", str(tmp_path / "b")).out
    assert idunno.ok("get", "x/a", str(tmp_path)).out == f"x/a version 1: 5 B in {tmp_path}/a\n"


def test_standard_input_and_output_are_files_too(
    idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "in").write_bytes(b"piped" * 2000)
    with open(tmp_path / "in", "rb") as source:
        before = os.dup(0)
        os.dup2(source.fileno(), 0)
        try:
            idunno.ok("put", "-", "piped")
        finally:
            os.dup2(before, 0)
            os.close(before)
    assert idunno.fake.world.newest("piped").content == b"piped" * 2000
    assert idunno.ok("get", "piped", "-").out == "piped" * 2000
    assert idunno("get", "piped", "-", "--json").status == 2
    assert idunno("get-versions", "piped", "2", "-", "--json").status == 2
    assert idunno.ok("get-versions", "piped", "2", "-").out.startswith("=== piped version 1 ===\npiped")


def test_a_folder_is_counted_and_listed_when_asked(idunno: Terminal, tmp_path: Path) -> None:
    for name in ("a", "b/c"):
        (tmp_path / "f" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "f" / name).write_bytes(b"xyz")
    document = idunno.ok("put", str(tmp_path / "f"), "x", "--json").json
    assert list(document) == ["files", "size", "seconds"]
    assert (document["files"], document["size"]) == (2, 6)
    listed = idunno.ok("put", str(tmp_path / "f"), "x", "--json", "--list").json
    assert [file["name"] for file in listed["list"]] == ["x/a", "x/b/c"]
    got = idunno.ok("get", "x/", str(tmp_path / "g"), "--json").json
    assert (got["files"], got["size"]) == (2, 6)
    assert (tmp_path / "g" / "b" / "c").read_bytes() == b"xyz"
    assert idunno("get", "x/", str(tmp_path / "g"), "--version", "1").status == 2
    assert idunno("put", str(tmp_path / "f"), "x", "--if-version", "1").status == 2
    assert idunno("put", str(tmp_path / "f" / "a"), "x", "--list").status == 2


def test_a_file_that_is_put_into_a_folder_keeps_its_name(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_bytes(b"xyz")
    assert idunno.ok("put", str(tmp_path / "a.txt"), "x/y/", "--json").json["name"] == "x/y/a.txt"
    assert "no file name" in idunno("put", "-", "x/").error


def test_many_files_that_are_put_at_once_are_told_how(idunno: Terminal) -> None:
    outcome = idunno("put", "a", "b", "c")
    assert (outcome.status, "`idunno put FOLDER NAME`" in outcome.error) == (2, True)
    assert "Usage: idunno put [OPTIONS] LOCAL NAME\n" in outcome.err


def test_a_name_that_begins_with_a_dash_is_taken_behind_two(idunno: Terminal) -> None:
    idunno.fake.world.put("-x", b"1")
    for arguments in (["versions", "-x"], ["delete", "-x"], ["delete", "--x"]):
        refused = idunno(*arguments)
        assert (refused.status, "write -- before" in refused.error) == (2, True)
    assert idunno.ok("delete", "--json", "--", "-x").json["name"] == "-x"


def test_looking_at_files(idunno: Terminal, tmp_path: Path) -> None:
    idunno.fake.world.put("a", b"1")
    idunno.fake.world.put("a", b"22")
    (row,) = idunno.ok("ls", "--json").json
    assert {"name": "a", "version": 2, "size": 2, "created": CREATED}.items() <= row.items()
    assert idunno.ok("ls", "nothing", "--json").json == []
    assert idunno.ok("versions", "a", "--json").json[0] == {
        "version": 2,
        "size": 2,
        "created": CREATED,
        "replicas": ["n1", "n2"],
        "owner": "",
    }
    where = idunno.ok("where", "a", "--json").json
    assert where["copies"] == {"wanted": 4, "found": 2}
    assert where["blocks"][0]["nodes"] == ["n1", "n2"]
    assert idunno.ok("store", "n2", "--json").json == [{"name": "a", "version": 2, "size": 1}]
    history = idunno.ok("get-versions", "a", "2", str(tmp_path / "h"), "--json").json
    assert history["versions"] == [2, 1]
    assert (tmp_path / "h").read_bytes() == b"=== a version 2 ===\n22\n=== a version 1 ===\n1"
    assert idunno.ok("delete", "a", "--json").json == {"name": "a", "versions": 2}


def test_tables_are_plain_aligned_text_when_nobody_watches(idunno: Terminal) -> None:
    idunno.fake.world.put("a", b"1")
    idunno.fake.world.put("longer/name", b"1" * 12)
    assert idunno.ok("ls").out.splitlines() == [
        "name         version  size  created                   owner",
        f"a                  1     1  {CREATED}",
        f"longer/name        1    12  {CREATED}",
    ]


def test_a_folder_that_is_got_as_a_file_is_called_one(idunno: Terminal, tmp_path: Path) -> None:
    idunno.fake.world.put("x/a", b"")
    assert (
        "x is a folder; to get everything below it: `idunno get x/ DIRECTORY`"
        in idunno("get", "x", str(tmp_path / "x")).error
    )
    assert "no file y" in idunno("get", "y", str(tmp_path / "y")).error
    assert "is a folder" not in idunno("get", "x/a", str(tmp_path / "x"), "--version", "9").error
