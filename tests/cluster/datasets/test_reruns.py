from __future__ import annotations

import json
import shutil

import pandas as pd
import pytest

from idunno.base.errors import Conflict, InvalidArgument

pytestmark = pytest.mark.cluster


@pytest.fixture
def scored(lake):
    for at, name in enumerate("abc"):
        lake.put(f"{name}.csv", {"x": range(4 * at, 4 * at + 4), "z": 0})
    assert lake.run().scored == 3
    return lake


def test_only_what_is_new_changed_missing_or_altered_is_scored(scored):
    before = scored.files()
    assert (scored.run().unchanged, scored.files()) == (3, before)
    scored.put("d.csv", {"x": [12], "z": 0})
    (scored.output / "a.csv.00000.parquet").unlink()
    (scored.output / "b.csv.00000.parquet").write_bytes(b"altered")
    assert scored.run().scored == 3
    assert scored.files()["c.csv.00000.parquet"] == before["c.csv.00000.parquet"]
    scored.put("d.csv", {"x": [12, 13], "z": 0})
    assert scored.run().scored == 1
    assert list(scored.table().y) == list(range(0, 28, 2))
    assert scored.run(all=True).scored == 4


def test_deploy_and_rollback_score_everything(scored):
    (version,) = set(scored.table().model_version)
    scored.deploy("double")
    assert scored.run().scored == 3
    assert set(scored.table().model_version) == {version + 1}
    scored.client.rollback("double")
    assert scored.run().scored == 3
    assert set(scored.table().model_version) == {version}


def test_bad_row_gets_its_error_and_bad_file_fails_the_run(scored):
    scored.put("d.csv", b"x,z\n1,0\noops,0\n3,0\n")
    scored.put("e.csv", b"\0\1\2 no table")
    (scored.input / "a.csv").unlink()
    assert [one.file for one in scored.run(state="failed").failed_files] == ["e.csv"]
    assert list(scored.table().error.notna()) == [False] * 13 + [True, False]
    assert "_SUCCESS" not in scored.files()
    assert [part["name"] for part in scored.manifest()["parts"] if part["state"] == "pending"] == [
        "e.csv.00000.parquet"
    ]
    (scored.input / "e.csv").unlink()
    report = scored.run()
    assert (report.scored, report.deleted_parts) == (0, ["a.csv.00000.parquet"])
    assert "_SUCCESS" in scored.files()
    assert scored.run(retry_errors=True, dry_run=True).scored_files == ["d.csv"]


def test_parts_of_inputs_that_are_gone_are_deleted_unless_asked(scored):
    (scored.input / "a.csv").unlink()
    before = scored.files()
    assert scored.run(dry_run=True).deleted_parts == ["a.csv.00000.parquet"]
    assert (scored.run(delete=False).deleted, scored.files()) == (0, before)
    assert scored.run().deleted == 1
    assert len(scored.table()) == 8


def test_file_that_shrinks_loses_its_last_parts_in_any_case(scored):
    scored.run(all=True, batch_size=2)
    scored.put("c.csv", {"x": [8], "z": 0})
    scored.put("d.csv", b"\0 no table")
    scored.run(delete=False, state="failed")
    assert list(scored.table().y) == list(range(0, 18, 2))


def test_empty_or_missing_input_deletes_nothing(scored):
    before = scored.files()
    shutil.rmtree(scored.input)
    scored.run(state="failed")
    scored.input.mkdir()
    scored.run(state="failed")
    assert scored.files() == before


def test_groups_are_used_again_and_new_files_form_new_ones(lake):
    for name in "bcde":
        lake.put(f"{name}.txt", b"x")
    lake.run("length", batch_size=2)
    (lake.input / "b.txt").unlink()
    lake.put("a.txt", b"x")
    lake.put("README.md", b"x")
    assert lake.run("length").scored == 2
    lake.put("b.txt", b"x")
    assert lake.run("length").scored == 1
    assert len(lake.parts()) == 4
    assert sorted(lake.table().file) == [f"{name}.txt" for name in "abcde"]


def test_folder_with_other_files_or_of_another_input_is_refused(scored):
    shutil.copytree(scored.input, scored.folder / "other")
    before = scored.files()
    scored.run(source="other/", state="failed")
    scored.run(output="out/inner/", state="failed")
    scored.run(output="other/", state="failed")
    for output in ("in/", "in/scores/", ""):
        with pytest.raises(InvalidArgument):
            scored.run(output=output)
    assert scored.files() == before
    (scored.output / "mine.00000.parquet").write_text("mine")
    before = scored.files()
    scored.run(all=True, state="failed")
    assert "mine.00000.parquet" in scored.info.reason
    assert scored.files() == before


@pytest.mark.parametrize("name", ["../victim.00000.csv", "{folder}/victim.00000.csv", "notes.txt"])
def test_manifest_cannot_claim_other_files(scored, name):
    name, manifest = name.format(folder=scored.folder), scored.manifest()
    (scored.output / name).write_text("mine")
    manifest["parts"].append(manifest["parts"][0] | {"name": name, "state": "superseded"})
    (scored.output / "_manifest.json").write_text(json.dumps(manifest))
    scored.run(state="failed")
    assert (scored.output / name).read_text() == "mine"


def test_two_runs_never_write_one_folder(scored):
    scored.client.pause("n1")
    try:
        first = scored.client.infer("double", f"file://{scored.input}/", output=f"file://{scored.output}/")
        for output in ("out/", "out/inner/"):
            with pytest.raises(Conflict):
                scored.run(output=output)
    finally:
        scored.client.resume("n1")
    assert first.wait().state == "success"


def test_store_needs_no_location(scored):
    scored.client.put(scored.input / "a.csv", "rows/a.csv")
    assert scored.client.infer("double", "sdfs:rows", output="sdfs:scores/").wait().state == "success"
    scored.client.get("scores/a.csv.00000.parquet", scored.folder / "part")
    assert list(pd.read_parquet(scored.folder / "part").y) == [0, 2, 4, 6]
