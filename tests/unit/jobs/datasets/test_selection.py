from __future__ import annotations

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.serving.documents import pack_documents
from idunno.formats.commit_markers import dead_parts
from idunno.jobs.datasets.inputs import Listing, select_inputs
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from tests.support.tables import TEXT


def spec(**options):
    return DatasetSpec(model="m", input="sdfs:in/", output="sdfs:out/", **options)


def inputs_of(names, **options):
    listing = Listing("sdfs:in/", [Entry(name, 1, "1") for name in names])
    return select_inputs(listing, None, Selection(spec(**options)))


@pytest.mark.parametrize(
    ("condition", "passing", "failing"),
    [
        ("k>=9", "10", "8"),
        ("k < -1.5", "-2", "-1"),
        ("k=1", "01", "10"),
        ("k=007", "007", "7"),
        ("k == 'a,b', New York", "a%2Cb", "a"),
        ("k=Ulm, New York", "New%20York", "ulm"),
        ("k!=a,b", "__HIVE_DEFAULT_PARTITION__", "b"),
        ("k>a", "b", "__HIVE_DEFAULT_PARTITION__"),
        ("k>=1", "1", "NULL"),
        ("k>=2026-01-01", "2026-01-01", "NULL"),
        ("k=2026-01-02", "2026-01-02 00%3A00%3A00.000000", "2026-01-02 01%3A00%3A00"),
        ("k<=2026-01-02T06:00", "2026-01-02 06%3A00%3A00.000000Z", "2026-01-02 07%3A00%3A00"),
        ("k=True", "true", "false"),
        ("k>=2026-2-1", "2026-02-01", "2026-01-31"),
    ],
)
def test_conditions(condition, passing, failing):
    selection = Selection(spec(where=(condition,)))
    assert selection.takes(f"k={passing}/a.csv")
    assert not selection.takes(f"k={failing}/a.csv")


@pytest.mark.parametrize("text", ["", "k", "k=", "k>1,2", "k=1 and j=2", "k=>1", "k<>1", "k='a", "k=1,", "j=1", "k>x"])
def test_unclear_condition_is_refused(text):
    with pytest.raises(InvalidArgument):
        inputs_of(["k=1/a.csv"], where=(text,))


@pytest.mark.parametrize("pattern", ["a*", "d", "d/", "d/e", "./d/*.csv", "**/a.csv", "**/d/**", "d/e/**/?.csv"])
def test_patterns(pattern):
    names = ["d/e/a.csv", "dd/b.csv"]
    assert [file.name for file in inputs_of(names, include=(pattern,)).files] == names[:1]
    assert [file.name for file in inputs_of(names, exclude=(pattern,)).files] == names[1:]


@pytest.mark.parametrize("other", ["manifest", "venue_manifest", "README.md", "readme.txt", "k=1/b.csv._COPYING_"])
def test_file_beside_parts_is_skipped_with_a_note(other):
    inputs = inputs_of(["k=1/readme_manifest.csv", other])
    assert [file.name for file in inputs.files] == ["k=1/readme_manifest.csv"]
    assert other in inputs.note


@pytest.mark.parametrize(("name", "has_note"), [("part-00000.txt", True), ("party.txt", False)])
def test_text_part_is_one_row_with_a_note_in_both_kinds_of_job(name, has_note, tmp_path, caplog):
    inputs = select_inputs(Listing("sdfs:in/", [Entry(name, 4, "1")]), TEXT, Selection(spec()))
    (tmp_path / name).write_text("a\nb\n")
    with pack_documents([(name, tmp_path / name)], named=True) as file:
        assert (inputs.kind, len(file.readlines())) == ("documents", 1)
    assert (name in inputs.note) == (name in caplog.text) == has_note


@pytest.mark.parametrize("hidden", [".hoodie/1.commit", "_temporary/0/k=1/b.csv"])
def test_include_hides_neither_a_log_nor_a_running_write(hidden):
    with pytest.raises(InvalidArgument):
        inputs_of(["k=1/a.csv", hidden], include=("k=1/*",))


def test_commit_markers():
    names = ["p-tid-1-vacuumed", "p-tid-2-won", "p-tid-2-lost", "_started_3", "p-tid-3-open", "old", "d/old"]
    markers = {"_committed_2": b'{"added": ["p-tid-2-won"], "removed": ["old"]}'}
    assert dead_parts("in/", names, markers) == {"p-tid-2-lost", "p-tid-3-open", "old"}
    with pytest.raises(InvalidArgument):
        dead_parts("in/", names, {"_committed_2": b'{"added": ['})
