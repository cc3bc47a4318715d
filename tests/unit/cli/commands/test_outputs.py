# An output never overwrites an input, and a write that fails leaves the old file.
from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

import pytest

from idunno.client.files import local_files
from tests.unit.cli.support import finishing

ROWS = b"a,b\n1,2\n"


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("images/deep").mkdir(parents=True)
    for name in ("rows.csv", "a.png", "b.png", "images/deep/c.png", "images/labels.csv", "images/.hidden"):
        Path(name).write_bytes(ROWS)
    os.symlink("rows.csv", "symlink.csv")
    os.link("rows.csv", "hardlink.csv")
    os.symlink("images", "linked")
    os.symlink("../b.png", "images/b.png")
    os.link("images/deep/c.png", "c.png")


def contents():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


@contextlib.contextmanager
def redirected(descriptor, name, mode):
    saved = os.dup(descriptor)
    try:
        with open(name, mode) as file:
            os.dup2(file.fileno(), descriptor)
        yield
    finally:
        os.dup2(saved, descriptor)
        os.close(saved)


def assert_refused(idunno, line):
    before = contents()
    assert idunno(*line.split()).status == 2
    assert contents() == before
    assert not idunno.asked  # it did not even connect


@pytest.mark.parametrize(
    ("inputs", "output"),
    [
        ("rows.csv", "rows.csv"),
        ("rows.csv", "./images/../rows.csv"),
        ("rows.csv", "missing/../rows.csv"),
        ("rows.csv", "rows.csv/"),
        ("rows.csv/", "{folder}/rows.csv"),
        ("rows.csv", "symlink.csv"),
        ("symlink.csv", "rows.csv"),
        ("rows.csv", "hardlink.csv"),
        ("a.png b.png", "b.png"),
        ("images", "images/labels.csv"),
        ("linked", "images/deep/c.png"),
        ("images", "b.png"),
        ("images", "c.png"),
    ],
)
def test_infer_refuses_to_overwrite_its_input(idunno, tmp_path, inputs, output):
    assert_refused(idunno, f"infer digits {inputs} --output {output.format(folder=tmp_path)}")


@pytest.mark.parametrize(
    "line",
    [
        "infer digits /dev/stdin --output rows.csv",
        "results j --output rows.csv",
        "get notes rows.csv",
        "get tables/rows.csv .",
        "get-versions notes 2 rows.csv",
        "export rows.csv",
        "snapshot rows.csv",
        "dump rows.csv",
    ],
)
def test_no_command_overwrites_the_file_on_standard_input(idunno, line):
    with redirected(0, "symlink.csv", "rb"):
        assert_refused(idunno, line)


def test_results_are_not_appended_to_the_input(idunno):
    with redirected(1, "rows.csv", "ab"):
        assert_refused(idunno, "infer digits rows.csv --output -")


def test_a_snapshot_does_not_overwrite_its_passphrase(idunno):
    assert_refused(idunno, "snapshot hardlink.csv --with-keys --passphrase-file rows.csv")


@pytest.mark.parametrize("output", ["rows.csv", "images/new.jsonl", "images/.hidden"])
def test_a_file_that_is_no_input_is_written(idunno, output):
    finishing(idunno, "success", 3, 3)
    idunno.ok("infer", "digits", "images", "--output", output)
    assert Path(output).read_text().count("query") == (1 if output.endswith(".csv") else 3)


def test_a_device_may_be_both_input_and_output(idunno):
    finishing(idunno, "success", 3, 3)
    with redirected(0, os.devnull, "rb"):
        idunno.ok("infer", "digits", "rows.csv", "--output", os.devnull)


@pytest.mark.parametrize("repeats", [1, 10_000])
def test_results_do_not_overwrite_the_input_of_their_job(idunno, repeats):
    finishing(idunno, "success", 3, 3)
    Path("rows.csv").write_bytes(ROWS * repeats)
    Path("other.csv").write_bytes((ROWS * repeats)[:-2] + b"3\n")
    job = idunno.ok("infer", "digits", "rows.csv", "--no-wait", "--json").json["job"]
    assert idunno("results", job, "--output", "rows.csv").status == 2
    assert Path("rows.csv").read_bytes() == ROWS * repeats
    idunno.ok("results", job, "--output", "other.csv")
    assert Path("other.csv").read_text() == "query,output\n0,0\n1,10\n2,20\n"


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "No space left on device"), KeyboardInterrupt()])
@pytest.mark.parametrize(
    "line", ["infer digits images --output rows.csv", "get notes rows.csv", "get-versions notes 1 rows.csv"]
)
def test_a_write_that_fails_leaves_the_old_file(idunno, monkeypatch, line, error):
    def fail(_):
        raise error

    finishing(idunno, "success", 3, 3)
    idunno.fake.world.put("notes", b"new")
    monkeypatch.setattr(local_files.os, "fsync", fail)
    before = contents()
    assert idunno(*line.split()).status == (1 if isinstance(error, OSError) else 130)
    assert contents() == before


def test_a_job_whose_input_cannot_be_read_leaves_the_old_results(idunno):
    finishing(idunno, "failed", 0, 0, reason="its input could not be read")
    idunno.fake.world.outputs[""].clear()
    before = contents()
    outcome = idunno("infer", "digits", "images", "--output", "rows.csv", "--json")
    assert (outcome.status, outcome.json["output"]) == (1, None)
    outcome = idunno("results", outcome.json["job"], "--output", "rows.csv", "--json")
    assert (outcome.status, outcome.json["output"]) == (1, None)
    assert contents() == before
