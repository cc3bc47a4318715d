# The rows of a table for an entry point of BentoML. `scripts/test --models` has BentoML itself.
from __future__ import annotations

import io
import math
import tarfile

import numpy as np
import pytest

from idunno.base.errors import ModelFailed
from idunno.plugins.runtimes.bentoml.archives import unpack
from idunno.plugins.runtimes.bentoml.load import TableRows


def entry(function, takes="ndarray"):
    return TableRows(function, takes, ["rows", "limit"], is_batched=False)


@pytest.mark.parametrize("function", [lambda row: row[0] + 10 * row[1], lambda rows: np.array(rows)[:, :2] @ [1, 10]])
def test_an_array_gets_a_row_alike_with_and_without_names(function):
    rows = entry(function)
    assert [rows.call({"b": 1, "a": 2}), rows.call([1, 2])] == [21, 21]
    assert math.isnan(rows.call({"b": 1, "a": None}))


def test_a_frame_gets_a_row_with_its_names():
    assert entry(lambda rows: [row["a"] for row in rows], "DataFrame").call({"b": 1, "a": 2}) == 2


def test_arguments_stay_as_they_are():
    assert entry(repr).call({"rows": 1}) == "{'rows': 1}"
    assert entry(repr, "dict").call({"a": 1}) == "{'a': 1}"


def test_the_error_is_that_of_the_row_as_it_was_given():
    with pytest.raises(IndexError):
        entry(lambda row: row[0].real + row[5]).call([1, 2])


def unpacked(folder, *members):
    """`members`: the name, type and link target of each."""
    with tarfile.open(folder / "a.bento", "w:gz") as archive:
        for name, kind, target in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname, member.size = kind, target, int(kind == tarfile.REGTYPE)
            archive.addfile(member, io.BytesIO(b"x"))
    unpack(folder / "a.bento", folder / "out")
    return folder / "out"


def test_an_archive_is_unpacked_with_its_links(tmp_path):
    files = [(".", tarfile.DIRTYPE, ""), ("./src/a", tarfile.REGTYPE, "")]
    folder = unpacked(tmp_path, *files, ("soft", tarfile.SYMTYPE, "src"), ("hard", tarfile.LNKTYPE, "./src/a"))
    assert [(folder / name).read_text() for name in ("src/a", "soft/a", "hard")] == ["x"] * 3


@pytest.mark.parametrize(
    "member", [("../a", tarfile.REGTYPE, ""), ("a", tarfile.SYMTYPE, ".."), ("a", tarfile.FIFOTYPE, "")]
)
def test_an_archive_gives_only_files_inside_its_folder(tmp_path, member):
    with pytest.raises(ModelFailed):
        unpacked(tmp_path, member)
    assert list(tmp_path.rglob("a")) == []
