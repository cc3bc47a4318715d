from __future__ import annotations

import json
import re

import pandas as pd
import pytest
from deltalake import DeltaTable

pytestmark = pytest.mark.cluster


def test_patterns_select_the_files(lake):
    for x, name in enumerate(["train-0.parquet", "train-1.parquet", "test-0.csv"]):
        lake.put(name, {"x": [x]})
    assert lake.run(include="train-*").scored == 2
    report = lake.run(include="train-*", exclude="*-0.*")
    assert (report.scored, report.deleted, list(lake.table().y)) == (0, 0, [0, 2])
    lake.run(include="tarin-*", state="failed")
    assert list(lake.table().y) == [0, 2]


def test_where_leaves_the_results_of_other_partitions(lake):
    for day in (8, 9, 10):
        lake.put(f"day={day}/a.parquet", {"x": [day]})
    lake.put("day=11/_temporary/0/a.parquet", b"PAR1")
    assert lake.run(where="day<10").scored == 2
    (lake.input / "day=9/a.parquet").unlink()
    report = lake.run(where=["day>=9", "day!=11"])
    assert (report.scored, report.deleted, sorted(lake.table().y)) == (1, 1, [16, 20])
    lake.run(where="day=10", format="csv", state="failed")
    lake.run(where=["day=10", "x=1"], state="failed")
    assert sorted(lake.table().y) == [16, 20]


def test_history_stays_with_the_version_that_scored_it(lake):
    lake.put("a.csv", {"x": [1]})
    lake.run(keep_history=True)
    (version,) = lake.table().model_version
    lake.deploy("double")
    assert lake.run(keep_history=True).scored == 0
    lake.put("b.csv", {"x": [2]})
    lake.run("inverse", keep_history=True, state="failed")
    assert lake.run(keep_history=True).scored == 1
    lake.run(keep_history=True, keep="x", state="failed")
    old, new = lake.table().model_version
    assert old == version < new
    assert lake.run().scored == 1
    assert set(lake.table().model_version) == {new}


def test_history_may_lack_new_features_and_key_values(lake):
    lake.put("k=NULL/a.csv", {"x": [1]})
    lake.run("inverse", keep_history=True)
    assert lake.run("named", keep_history=True).scored == 0
    lake.put("k=1/a.csv", {"x": [1], "z": [2]})
    assert lake.run("named", keep_history=True).scored == 1


def test_history_survives_the_advice_to_give_types(lake):
    options = {"keep_history": True, "keep": "id"}
    lake.put("k=1/a.csv", {"id": [1], "x": [1]})
    lake.run("cells", **options)
    lake.put("k=b/a.csv", {"id": [2], "x": [1.5]})
    lake.run("cells", state="failed", **options)
    schema = {"k": "string", "x": "float64"}
    assert lake.run("cells", schema=schema, **options).scored == 1
    lake.run("cells", schema=schema | {"id": "int64"}, state="failed", **options)


@pytest.mark.parametrize("options", [{"keep_history": True}, {"where": "day=2"}])
def test_header_is_still_needed_after_a_deploy(lake, options):
    lake.put("day=1/a.csv", {"z": [1], "x": [2]})
    lake.run("named")
    lake.deploy("named")
    lake.put("day=2/a.csv", b"1,2\n")
    assert lake.run("named", state="failed", **options).failed == 1


def test_exclude_does_not_match_the_names_of_parts(lake):
    for day in (1, 2):
        lake.put(f"day={day}/a.csv", {"x": [day]})
        assert lake.run(exclude="*.parquet", where=f"day={day}").deleted == 0


@pytest.mark.parametrize("selection", [{"include": "d.csv"}, {"exclude": "[ab].csv", "delete": True}])
def test_a_selection_deletes_nothing_and_a_missing_file_needs_a_choice(lake, selection):
    lake.options = {}
    for x, name in enumerate(("a.csv", "b.csv", "c.csv")):
        lake.put(name, {"x": [x]})
    lake.run()
    (lake.input / "a.csv").rename(lake.input / "d.csv")
    before = lake.files()
    lake.run(state="failed")
    assert ("--delete" in lake.info.reason, lake.files()) == (True, before)
    lake.run(state="failed", **selection)
    assert ("a.csv" in lake.info.reason, "--no-delete" in lake.info.reason, lake.files()) == (True, True, before)
    assert (lake.run(include="c.csv", delete=False).deleted, sorted(lake.table().y)) == (0, [0, 2, 4])
    assert (lake.run(include="[ad].csv", delete=True).deleted, sorted(lake.table().y)) == (1, [0, 2, 4])
    assert (lake.run(**selection).deleted, sorted(lake.table().y)) == (0, [0, 2, 4])


def test_a_partition_that_is_gone_outside_where_needs_a_choice(lake):
    lake.options = {"where": "day=2"}
    for day in (1, 2):
        lake.put(f"day={day}/a.csv", {"x": [day]})
    lake.run(where=())
    (lake.input / "day=1/a.csv").unlink()
    lake.run(state="failed")
    assert (lake.run(delete=True).deleted, sorted(lake.table().y)) == (0, [2, 4])


def test_a_selection_does_not_hide_the_failed_rows_that_stay(lake):
    lake.options = {}
    lake.put("a.csv", {"x": [1, 0]})
    lake.put("b.csv", {"x": [1]})
    for selection in ({}, {}, {"include": "b.csv"}):
        lake.run("inverse", state="failed", **selection)
        assert ("--max-errors" in lake.info.reason, "_SUCCESS" in lake.files(), len(lake.table())) == (True, False, 3)
    assert "select a.csv too" in lake.info.reason
    (lake.input / "a.csv").unlink()
    lake.run("inverse", delete=True)


def test_where_does_not_publish_the_parts_of_a_failed_run(lake):
    options = {"format": "delta", "max_errors": None}
    for day, xs, state in ((1, [1], "success"), (2, [1, 0], "failed"), (3, [1], "success")):
        lake.put(f"day={day}/a.parquet", {"x": xs})
        lake.run("inverse", where=f"day={day}", state=state, **options)
    assert sorted(one["day"] for one in DeltaTable(lake.output).partitions()) == ["1", "3"]
    lake.put("day=4/a.parquet", {"x": [1]})
    lake.run("inverse", state="failed", **options)
    part = re.search(r"file://(\S+\.parquet)", lake.info.reason)[1]
    assert "division by zero" in pd.read_parquet(part).error[1]


def test_only_committed_parts_are_scored(lake):
    for write in (1, 2, 3):
        lake.put(f"k=a/_started_{write}", b"")
        lake.put(f"k=a/part-0-tid-{write}-u.csv", {"x": [write]})
    for write, removed in ((1, []), (2, ["part-0-tid-1-u.csv"])):
        marker = {"added": [f"part-0-tid-{write}-u.csv"], "removed": removed}
        lake.put(f"k=a/_committed_{write}", json.dumps(marker).encode())
    lake.run(include="*.csv")
    assert list(lake.table().y) == [4]
    assert "tid-3" in lake.info.note
