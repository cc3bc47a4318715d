"""Single causes for which a rerun could lose results, and what it does instead."""

from __future__ import annotations

import json
import os
import shutil
import tarfile
from datetime import UTC, date, datetime
from decimal import Decimal

import pandas as pd
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from PIL import Image

from tests.cluster.datasets.delta_tables import add, commit, query
from tests.cluster.datasets.housekeeping import copy_back, read_output, vacuum

pytestmark = pytest.mark.cluster

HISTORY = {"keep_all": True, "keep_history": True}


def times(lake, factor):
    """Deploy a version of the model `times`. A zero fails its row, until the factor is 5."""
    code = f"def predict(batch: list[dict]):\n    return [{factor} * r['x'] + 0 // (r['x'] or {factor == 5}) for r in batch]\n"
    (lake.folder / "times.py").write_text(code)
    lake.client.deploy("times", lake.folder / "times.py", yes=True)


def factors(lake, format="parquet"):
    """By which each row was scored, in the order of x."""
    rows = sorted(read_output(lake.output, format), key=lambda row: int(row["x"]))
    return [None if row["error"] else row["output"] // int(row["x"]) if int(row["x"]) else 0 for row in rows]


def append(lake, *values, **options):
    write_deltalake(lake.input, pa.table({"x": values, "day": [1] * len(values)}), mode="append", **options)


def refusal(lake, model="times", **options):
    before = lake.files()
    lake.run(model, state="failed", **options)
    assert lake.files() == before
    return lake.info.reason


def picture(path, shade):
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.new("RGB", (4, 4), (shade,) * 3).save(path)
    return path


@pytest.mark.parametrize("stray", ["preview.png", "SHA256SUMS", "download.sh", "1.tar.part", "index.csv"])
def test_a_stray_file_beside_shards_is_skipped(lake, stray):
    lake.put("download.sh", b"curl")
    with tarfile.open(lake.input / "0.tar", "w") as shard:
        for shade in range(3):
            shard.add(picture(lake.folder / f"{shade}.png", shade), f"{shade}.png")
    lake.run("grey")
    lake.put(stray, (lake.folder / "0.png").read_bytes())
    for options in ({}, {"all": True}):
        lake.run("grey", **options)
        assert (list(lake.table().output), stray in lake.info.note) == ([0, 1, 2], True)
    if stray == "preview.png":
        (lake.input / "0.tar").unlink()
        reason = refusal(lake, "grey")
        assert ("3 earlier results" in reason, "--all" in reason) == (True, False)


def test_a_table_of_another_format_is_refused_until_all_are_converted(lake):
    lake.put("a.csv", {"x": [1]})
    lake.run()
    lake.put("b.parquet", {"x": [2]})
    lake.run(state="failed")
    assert ("b.parquet" in lake.info.reason, list(lake.table().y)) == (True, [2])
    (lake.input / "a.csv").unlink()
    assert (lake.run(delete=True).notes, list(lake.table().y)) == ([], [4])


def test_an_error_does_not_blame_a_file_that_is_skipped(lake):
    lake.put("day=1/a.csv", {"x": [1]})
    lake.run()
    lake.put("CHANGELOG", b"text")
    lake.put("chart.png", b"text")
    assert lake.run().scored == 0
    lake.put("000000_0", b"x\n2\n")
    lake.run(state="failed")
    assert ("000000_0" in lake.info.reason, "chart.png" in lake.info.reason) == (True, False)


def test_an_index_does_not_displace_the_metadata_of_images(lake):
    picture(lake.input / "a.png", 7)
    lake.put("metadata.csv", {"file_name": ["a.png"]})
    lake.run("grey", column="file_name")
    lake.put("index.parquet", {"file_name": ["other.png"]})
    assert (lake.run("grey", column="file_name").scored, list(lake.table().output)) == (0, [7])


@pytest.mark.parametrize("options", [{}, {"all": True}])
def test_where_is_refused_after_repartitioning(lake, options):
    for day in (1, 2, 3):
        lake.put(f"dt={day}/a.csv", {"x": [day] * 100})
    lake.run()
    for day in (1, 2, 3):
        (lake.input / f"dt={day}").rename(lake.input / f"day={day}")
    reason = refusal(lake, "double", where="day=2", **options)
    assert ("300" in reason, "key day" in reason, "--all" in reason) == (True, True, False)
    lake.run()
    assert (lake.run(where="day=2").scored, len(lake.table())) == (0, 300)


@pytest.mark.parametrize("format", ["parquet", "csv", "jsonl", "delta"])
def test_a_retry_scores_only_the_failed_rows(lake, format):
    times(lake, 2)
    lake.put("a.parquet", {"x": [1, 0, 2], "note": ['="a"\n,b', "", None]})
    options = {"keep_all": True, "keep_history": True, "format": format}
    lake.run("times", **options)
    notes = [row["note"] for row in read_output(lake.output, format)]
    for factor, expected in ((3, [None, 2, 2]), (5, [0, 2, 2])):
        times(lake, factor)
        assert lake.run("times", retry_errors=True, **options).scored == 1
        assert factors(lake, format) == expected
    assert [row["note"] for row in read_output(lake.output, format)] == notes
    assert lake.run("times", retry_errors=True, **options).scored == 0


@pytest.fixture
def photos(lake):
    for shade in (1, 2):
        picture(lake.folder / f"photos/{shade}.png", shade)
    lake.put("a.parquet", {"path": [f"{lake.folder}/photos/{shade}.png" for shade in (1, 2, 3)]})
    lake.run("grey", column="path")
    return lake


def test_expired_images_keep_their_results(photos):
    shutil.rmtree(photos.folder / "photos")
    picture(photos.folder / "photos/3.png", 3)
    photos.run("grey", column="path", retry_errors=True)
    assert list(photos.table().output) == [1, 2, 3]
    photos.deploy("grey")
    (failed,) = photos.run("grey", column="path", delete=False, state="failed").failed_files
    assert ("1.png" in failed.error, list(photos.table().output)) == (True, [1, 2, 3])


def test_a_replaced_image_is_scored_again_by_an_option(photos):
    assert photos.run("grey", column="path", check_paths=True).scored == 0
    os.utime(picture(photos.folder / "photos/1.png", 9), ns=(10**18,) * 2)
    (photos.folder / "photos/2.png").unlink()
    assert photos.run("grey", column="path").scored == 0
    photos.run("grey", column="path", retry_errors=True)  # which must not hide the change
    assert [photos.run("grey", column="path", check_paths=True).scored for _ in range(2)] == [1, 0]
    assert list(photos.table().output.fillna(-1)) == [9, 2, -1]
    photos.deploy("grey")
    os.utime(picture(photos.folder / "photos/1.png", 8), ns=(2 * 10**18,) * 2)
    assert photos.run("grey", column="path", check_paths=True, keep_history=True).scored == 0
    assert "--check-paths" in photos.info.note
    assert "--column" in refusal(photos, "double", check_paths=True, output="other/")


def test_history_survives_a_copy_but_an_altered_part_is_not_replaced_unasked(lake):
    times(lake, 2)
    lake.put("a.csv", {"x": [1, 2]})
    lake.run("times", format="csv", **HISTORY)
    times(lake, 3)
    copy_back(lake.output)
    assert (lake.run("times", format="csv", **HISTORY).scored, factors(lake, "csv")) == (0, [2, 2])
    (part,) = lake.output.glob("*.csv")
    part.write_text(part.read_text().replace("2,4", "2,5"))
    assert "2 earlier results" in refusal(lake, format="csv", **HISTORY)
    part.unlink()
    lake.run("times", format="csv", **HISTORY)
    assert factors(lake, "csv") == [3, 3]


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_a_plain_input_continues_from_a_tar_and_a_copy_without_times_costs_no_history(lake, format):
    options = {"format": format, **HISTORY}
    times(lake, 2)
    for x in (1, 2, 3):
        lake.put(f"{x}.csv", {"x": [x]})
        os.utime(lake.input / f"{x}.csv", (1.5e9 + 0.5,) * 2)  # an edit within the same second would not show
    lake.run("times", **options)
    with tarfile.open(lake.folder / "in.tar", "w", format=tarfile.GNU_FORMAT) as backup:
        backup.add(lake.input, "in")
    times(lake, 3)
    copy_back(lake.input)
    assert "3 earlier results" in refusal(lake, **options)
    with tarfile.open(lake.folder / "in.tar") as backup:
        backup.extractall(lake.folder)
    assert (lake.run("times", **options).scored, factors(lake, format)) == (0, [2, 2, 2])
    lake.put("3.csv", {"x": [4]})
    assert (lake.run("times", **options).scored, factors(lake, format)) == (1, [2, 2, 3])
    copy_back(lake.input)
    assert (lake.run("times", all=True, **options).scored, factors(lake, format)) == (3, [3, 3, 3])


def test_a_file_that_leaves_a_group_takes_only_its_own_rows(lake):
    times(lake, 2)
    for x in range(1, 121):
        lake.put(f"{x:03}.csv", b"x\n%d\n" % x)
    lake.run("times", **HISTORY)
    assert len(lake.parts()) < 10
    times(lake, 3)
    (lake.input / "002.csv").unlink()
    lake.put("001.csv", b"x\n1\n121\n")
    assert lake.run("times", **HISTORY).scored == 1
    assert factors(lake) == [3, *[2] * 118, 3]
    for nothing in (b"", b"x\n"):
        lake.put("003.csv", nothing)
        assert [one.file for one in lake.run("times", state="failed", **HISTORY).failed_files] == ["003.csv"]
        assert 3 in list(lake.table().x.astype(int))
    (lake.input / "003.csv").unlink()
    assert (lake.run("times", **HISTORY).scored, factors(lake)) == (0, [3, *[2] * 117, 3])


@pytest.fixture
def maintained(lake):
    """A Delta table of two files, whose results are those of an earlier version."""
    times(lake, 2)
    for x in (1, 2):
        append(lake, x, 10 + x, partition_by="day")
    lake.run("times", format="delta", **HISTORY)
    times(lake, 3)
    return lake


def night(lake, **options):
    lake.run("times", format="delta", **HISTORY | options)
    return factors(lake, "delta")


def forget_log(folder):
    DeltaTable(folder).create_checkpoint()
    for entry in sorted(folder.glob("_delta_log/*.json"))[:-1]:
        entry.unlink()


def test_rows_that_were_compacted_before_their_night_are_scored_alone(maintained):
    append(maintained, 20)
    DeltaTable(maintained.input).optimize.compact()
    DeltaTable(maintained.output).optimize.compact()
    assert night(maintained) == [2, 2, 2, 2, 3]
    for folder in (maintained.input, maintained.output):
        vacuum(folder)
        DeltaTable(folder).alter.set_table_description("so that the compaction is not the last entry")
        forget_log(folder)
    append(maintained, 21)
    assert night(maintained) == [2, 2, 2, 2, 3, 3]


@pytest.mark.parametrize("cause", ["vacuum", "log", "output"])
def test_history_that_cannot_be_told_from_new_rows_is_not_replaced_unasked(maintained, cause):
    if cause == "output":
        DeltaTable(maintained.output).optimize.compact()
        vacuum(maintained.output)
        DeltaTable(maintained.input).delete("x = 1")
    else:
        append(maintained, 20)
        DeltaTable(maintained.input).optimize.compact()
        vacuum(maintained.input)
    if cause == "log":
        append(maintained, 21)
        forget_log(maintained.input)
    reason = refusal(maintained, format="delta", **HISTORY)
    assert ("OPTIMIZE" in reason, "--all" in reason) == (True, False)
    assert set(night(maintained, keep_history=False)) == {3}


def test_a_change_to_one_of_several_compacted_files_does_not_replace_the_history_of_the_others(maintained):
    def action(kind, file, changes_data):
        return {kind: {**file, "partitionValues": {"day": "1"}, "dataChange": changes_data}}

    old = [{"path": path[path.index("day=") :]} for path in DeltaTable(maintained.input).file_uris()]
    low, high = (add(maintained.input, f"day=1/{x}.parquet", {"x": [x, x + 1]})["add"] for x in (1, 11))
    removes = [action("remove", file, False) for file in old]
    commit(maintained.input, *removes, action("add", low, False), action("add", high, False))
    assert night(maintained) == [2, 2, 2, 2]
    commit(maintained.input, action("remove", low, True))
    assert "OPTIMIZE" in refusal(maintained, format="delta", **HISTORY)
    assert night(maintained, all=True, where="day=1") == [3, 3]


def test_a_compacted_output_gets_back_the_parts_that_stay(maintained):
    DeltaTable(maintained.output).optimize.compact()
    DeltaTable(maintained.input).delete("x = 1")
    assert night(maintained) == [2, 3, 2]


def test_a_restore_brings_back_a_compacted_file_whose_sources_the_log_has_forgotten(maintained):
    DeltaTable(maintained.output).optimize.compact()
    append(maintained, 20)
    night(maintained)
    forget_log(maintained.output)
    version = DeltaTable(maintained.output).version()
    night(maintained, all=True)
    DeltaTable(maintained.output).restore(version)
    assert night(maintained) == night(maintained) == [2, 2, 2, 2, 3]


def test_a_copy_of_an_output_whose_last_run_has_failed_keeps_its_history(lake):
    times(lake, 2)
    lake.put("a.csv", {"x": [1]})
    lake.run("times", **HISTORY)
    times(lake, 3)
    good = (lake.input / "a.csv").rename(lake.folder / "a.csv")
    lake.put("a.csv", b"")
    lake.put("b.csv", {"x": [2]})
    lake.run("times", state="failed", **HISTORY)
    good.replace(lake.input / "a.csv")
    copy_back(lake.output)
    lake.run("times", **HISTORY)
    assert factors(lake) == [2, 3]


def test_a_restore_of_the_output_brings_history_back(maintained):
    maintained.run("times", format="delta", all=True)  # also with other options
    DeltaTable(maintained.output).restore(0)
    append(maintained, 20)
    assert night(maintained) == night(maintained) == [2, 2, 2, 2, 3]
    DeltaTable(maintained.output).delete("x = 20")
    assert "--all" not in refusal(maintained, format="delta", **HISTORY)


@pytest.mark.parametrize("mistake", [{"all": True}, {"keep_history": False}, {"retry_errors": True}])
def test_a_run_that_commits_nothing_costs_no_history(lake, mistake):
    times(lake, 2)
    lake.put("a.parquet", {"x": [1, 0, 2]})
    night(lake)
    times(lake, 3)
    lake.put("b.parquet", b"damaged")
    night(lake, state="failed", **mistake)
    if "retry_errors" in mistake:
        DeltaTable(lake.output).vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)
    (lake.input / "b.parquet").unlink()
    assert night(lake) == [None, 2, 2]


def test_an_emptied_file_that_is_restored_has_its_history(lake):
    times(lake, 2)
    for x in (1, 2):
        lake.put(f"{x}.csv", {"x": [x]})
    lake.run("times", **HISTORY)
    times(lake, 3)
    for nothing in (b"", b"x\n"):
        (lake.input / "1.csv").rename(lake.folder / "backup")
        lake.put("1.csv", nothing)
        lake.run("times", state="failed", **HISTORY)
        (lake.folder / "backup").rename(lake.input / "1.csv")
        assert (lake.run("times", **HISTORY).scored, factors(lake)) == (0, [2, 2])


def test_a_group_with_a_failed_file_keeps_only_that_one_s_rows(lake):
    times(lake, 2)
    for x in range(1, 121):
        lake.put(f"day={1 + x // 120}/{x:03}.csv", b"x\n%d\n" % x)
    lake.run("times", keep_all=True, delete=False)
    times(lake, 3)
    lake.put("day=1/001.csv", b"\0 no table")
    lake.run("times", keep_all=True, delete=False, state="failed")
    lake.run("times", keep_all=True, delete=False, where="day=2")
    assert factors(lake) == [2, *[3] * 119]
    (lake.input / "day=1/001.csv").unlink()
    lake.run("times", keep_all=True, delete=False)
    assert factors(lake) == [2, *[3] * 119]


def test_compaction_does_not_turn_the_results_of_expired_images_into_errors(lake):
    def add_photo(shade):
        paths = [str(picture(lake.folder / f"photos/{shade}.png", shade)), f"{lake.folder}/late.png"]
        write_deltalake(lake.input, pa.table({"path": paths}), mode="append")
        DeltaTable(lake.input).optimize.compact()

    for shade in (1, 2):
        add_photo(shade)
        lake.run("grey", column="path")
    shutil.rmtree(lake.folder / "photos")
    picture(lake.folder / "late.png", 7)
    lake.run("grey", column="path", retry_errors=True)
    assert sorted(lake.table().output) == [1, 2, 7, 7]
    add_photo(3)
    vacuum(lake.input)
    lake.run("grey", column="path", state="failed")
    assert sorted(lake.table().output) == [1, 2, 7, 7]


def test_a_table_that_was_copied_elsewhere_continues(maintained):
    shutil.copytree(maintained.input, maintained.folder / "moved", copy_function=shutil.copyfile)
    assert night(maintained, source="moved/") == [2] * 4
    write_deltalake(maintained.folder / "other", query(maintained.input), partition_by="day")
    assert "another input" in refusal(maintained, source="other/", format="delta", **HISTORY)


@pytest.mark.parametrize("format", ["parquet", "delta"])
def test_a_row_that_moves_into_the_window_has_one_result(lake, format):
    write_deltalake(lake.input, pa.table({"x": [1, 3, 4], "day": [1, 2, 3]}), partition_by="day")
    append(lake, 2)
    lake.run(keep_all=True, format=format)
    if format == "delta":  # only the manifest then knows where the row was
        DeltaTable(lake.input).optimize.compact()
        lake.run(keep_all=True, format=format)
        DeltaTable(lake.input).alter.set_table_description("so that the compaction is not the last entry")
        forget_log(lake.input)
    DeltaTable(lake.input).delete("x = 4")
    DeltaTable(lake.input).update({"day": "2"}, predicate="x = 1")
    lake.run(keep_all=True, format=format, where="day=2")
    assert sorted(row["x"] for row in read_output(lake.output, format)) == [1, 2, 3, 4]
    assert "day=1/" in lake.info.note


def test_the_log_has_statistics_and_regular_checkpoints(lake):
    columns = {
        "x": [3, 1, None],
        "text": ["b" * 100, "a", None],
        "on": [date(2026, 1, 2), date(2026, 1, 1), None],
        "at": [datetime(2026, 1, 1, 0, 0, 0, micro, UTC) for micro in (1500, 2500, 2000)],
        "price": [Decimal("1.50"), Decimal("0.25"), None],
        "far": [float("inf"), 1.0, 2.0],
        "ratio": [float("nan"), 1.0, 2.0],
        "share": [None, 0.5, 0.25],
        "tags": [[1], [2], []],
    }
    add(lake.input, "0.parquet", columns)
    lake.run("cells", format="delta", keep_all=True)
    (stats,) = (
        one["add"]["stats"] for one in map(json.loads, max(lake.output.glob("_delta_log/*")).open()) if "add" in one
    )
    stats = json.loads(stats)
    assert (stats["numRecords"], stats["nullCount"]["x"], stats["minValues"]["x"], stats["maxValues"]["x"]) == (
        3,
        1,
        1,
        3,
    )
    assert [stats["maxValues"].get(name) for name in ("far", "ratio", "share")] == [None, None, 0.5]
    for condition in ("x = 3", f"text = '{'b' * 100}'", "\"on\" = '2026-01-01'", "price = 0.25", "far > 5"):
        assert len(query(lake.output, f"select * from t where {condition}")) == 1, condition
    for micro in (1500, 2500):
        assert len(query(lake.output, f"select * from t where at = '2026-01-01T00:00:00.00{micro}Z'")) == 1
    for number in range(1, 7):
        DeltaTable(lake.output).alter.set_table_description(f"another program has every second version: {number}")
        add(lake.input, f"{number}.parquet", columns)
        lake.run("cells", format="delta", keep_all=True)
    pointer = json.loads((lake.output / "_delta_log/_last_checkpoint").read_text())
    assert (lake.output / f"_delta_log/{pointer['version']:020}.checkpoint.parquet").exists()
    assert pd.Series(pa.table(DeltaTable(lake.output).get_add_actions(flatten=True))["max.x"]).eq(3).all()
