"""Keys keep their types, and kept columns grow, from one run to the next."""

from __future__ import annotations

from datetime import date, datetime

import pandas as pd
import pyarrow.parquet as pq
import pytest

pytestmark = [pytest.mark.cluster, pytest.mark.sampled_in_ci]
each_format = pytest.mark.parametrize("suffix", ["parquet", "csv", "jsonl"])


def rows(lake):
    return [row for name in lake.parts() for row in pq.ParquetFile(lake.output / name).read().to_pylist()]


def column(lake, name):
    return [row.get(name, "absent") for row in rows(lake)]


def errors(report):
    return {one.file: one.error for one in report.failed_files}


@each_format
def test_keys_keep_the_types_of_the_first_run(lake, suffix):
    lake.put(f"m=12/vip=false/rate=1/on=2026-03-01/zip=007/a.{suffix}", {"x": [1]})
    lake.put(f"m=12/vip=true/rate=2.5/on=2026-03-01/zip=12/a.{suffix}", {"x": [1]})
    lake.run("cells")
    assert "m=int64, vip=bool, rate=float64, on=date, zip=string" in lake.info.note
    lake.put(f"m=01/vip=True/rate=3/on=2026-03-01/zip=13/a.{suffix}", {"x": [1]})
    assert lake.run("cells").scored == 1
    day = date(2026, 3, 1)
    cells = [[1, 1, True, 3.0, day, 13], [1, 12, False, 1.0, day, 7], [1, 12, True, 2.5, day, 12]]
    assert column(lake, "output") == list(map(repr, cells))
    lake.run("cells", all=True, keep_all=True)
    assert column(lake, "output") == list(map(repr, cells))


def test_another_model_gets_the_same_types_and_a_misfit_fails_only_its_files(lake):
    lake.put("m=12/a.parquet", {"x": [1]})
    lake.run()
    lake.put("m=01/a.parquet", {"x": [1]})
    lake.put("m=soon/a.parquet", {"x": [1]})
    failed = errors(lake.run("cells", state="failed"))
    assert list(failed) == ["m=soon/a.parquet"]
    assert "--schema m=string" in failed["m=soon/a.parquet"]
    assert column(lake, "output") == ["[1, 1]", "[1, 12]"]
    assert lake.run("cells", state="failed").unchanged == 2
    lake.run("cells", schema={"m": "string"})
    assert column(lake, "output") == ["[1, '01']", "[1, '12']", "[1, 'soon']"]


@each_format
def test_schema_types_keys_and_dates(lake, suffix):
    lake.put(f"m=01/on=20260301/a.{suffix}", {"x": ["2026-01-02"], "born": ["2001-02-03"]})
    lake.run("cells", keep=["born"], schema={"m": "int64", "on": "date", "x": "date", "born": "date"})
    assert column(lake, "output") == [repr([date(2026, 1, 2), date(2001, 2, 3), 1, date(2026, 3, 1)])]
    assert column(lake, "born") == [date(2001, 2, 3)]


def test_a_type_for_an_unused_key_adds_no_output(lake):
    lake.put("m=01/a.parquet", {"x": [1], "z": [1]})
    lake.run("named", schema={"m": "int64"})
    assert list(rows(lake)[0]) == ["file", "row", "output", "model_version", "error"]


@each_format
def test_keys_of_the_inputs_own_path_are_supplied_if_named(lake, suffix):
    lake.put(f"env=prod/day=5/z=2/a.{suffix}", {"x": [1], "id": ["a"]})
    source = "in/env=prod/day=5/z=2/"
    lake.run("named", source=source, keep=["day", "id"])
    assert list(rows(lake)[0].items())[:3] == [("day", 5), ("id", "a"), ("output", 12)]
    lake.run("cells", source=source, keep=["day", "id"])
    assert (column(lake, "output"), column(lake, "day")) == (["[1, 'a']"], [5])
    lake.run("named", source=source, output="by/z=2/", keep_all=True)
    assert pd.read_parquet(lake.folder / "by")[["z", "output"]].to_numpy().tolist() == [[2, 12]]


@each_format
@pytest.mark.parametrize("model", ["named", "double"])
def test_kept_columns_come_and_go_without_scoring_again(lake, suffix, model):
    output = "y" if model == "double" else "output"
    lake.put(f"1.{suffix}", {"x": [1], "z": [1]})
    lake.run(model, keep_all=True)
    lake.put(f"2.{suffix}", {output: ["mine"], "x": [1], "z": [1], "c": ["web"]})
    assert lake.run(model, keep_all=True).scored == 1
    assert "earlier parts lack" in lake.info.note
    lake.put(f"3.{suffix}", {"x": [1], "z": [1]})
    report = lake.run(model, keep_all=True)
    assert (report.scored, "c is null" in str(report.notes)) == (1, True)
    assert column(lake, "c") == ["absent", "web", None]
    assert list(rows(lake)[1]) == [*rows(lake)[0], f"input_{output}", "c"]
    assert len(set(column(lake, output))) == 1
    lake.run(model, keep_all=True, all=True)
    assert column(lake, "c") == [None, "web", None]


def test_a_column_outside_the_sample_is_kept(lake):
    for number in range(30):
        lake.put(f"{number:02}.parquet", {"x": [1], "z": [1]} | ({"c": [5]} if number == 1 else {}))
    lake.run("named", keep_all=True)
    assert column(lake, "c") == [None, 5, *[None] * 28]


@pytest.mark.parametrize("suffix", ["parquet", "csv"])
def test_files_may_lack_a_kept_column_but_not_all_of_them(lake, suffix):
    lake.put(f"1.{suffix}", {"x": [1], "z": [1]})
    lake.run("named", keep=["coupon"], state="failed")
    assert "coupon" in lake.info.reason
    lake.put(f"2.{suffix}", {"x": [1], "z": [1], "coupon": ["a"]})
    assert "coupon" in str(lake.run("named", keep=["coupon"]).notes)
    assert column(lake, "coupon") == [None, "a"]


@pytest.mark.parametrize("options", [{"keep_all": True}, {"keep": ["s", "e", "f", "tags"]}])
def test_structs_grow_and_empty_columns_get_their_types(lake, options):
    first = {"x": [1], "s": [{"a": 1}], "e": [None], "f": [float("nan")], "tags": [[]]}
    second = {"x": [1], "s": [{"b": "new", "a": 2}], "e": [5], "f": ["word"], "tags": [["t"]]}
    for number, content in enumerate((first, second, first)):
        lake.put(f"{number}.parquet", content)
        assert lake.run(**options).scored == 1
    assert column(lake, "s") == [{"a": 1, "b": None}, {"a": 2, "b": "new"}, {"a": 1, "b": None}]
    assert [rows(lake)[1][name] for name in ("e", "f", "tags")] == [5, "word", ["t"]]
    lake.put("3.parquet", second | {"e": ["five"]})
    assert list(errors(lake.run(state="failed", **options))) == ["3.parquet"]


@each_format
def test_an_empty_column_of_a_frame_may_get_text(lake, suffix):
    for number, cell in enumerate((None, "word", None)):
        lake.put(f"{number}.{suffix}", {"x": [1], "e": [cell]})
        assert lake.run("cells", keep_all=True).scored == 1
    assert (column(lake, "e")[1], column(lake, "output")[1]) == ("word", "[1, 'word']")


@each_format
def test_whole_floats_fit_integers(lake, suffix):
    options = {"keep": ["id"], "schema": {"id": "int64"}}
    for number in (2, 2.0):
        lake.put(f"{number}.{suffix}", {"x": [number], "id": [number]})
        lake.run("cells", **options)
    assert (column(lake, "output"), column(lake, "id")) == (["[2, 2]"] * 2, [2, 2])
    lake.put(f"3.{suffix}", {"x": [2.5], "id": [2]})
    lake.run("cells", state="failed", **options)


@pytest.mark.parametrize("suffix", ["parquet", "csv"])
@pytest.mark.parametrize(("model", "outputs"), [("named", [10, 12]), ("cells", ["[1, 'a', nan]", "[1, 'b', 2.0]"])])
def test_files_may_lack_a_feature_that_schema_names(lake, suffix, model, outputs):
    lake.put(f"1.{suffix}", {"x": [1], "id": ["a"]})
    lake.put(f"2.{suffix}", {"x": [1], "z": [2], "id": ["b"]})
    lake.put(f"3.{suffix}", {"x": [1], "z": [2], "id": ["c"]})
    (error,) = errors(lake.run(model, keep=["id"], state="failed")).values()
    assert "--schema z=" in error
    assert "z is null" in str(lake.run(model, keep=["id"], schema={"z": "float64"}).notes)
    assert column(lake, "output")[:2] == outputs


@each_format
def test_an_added_column_reaches_a_model_that_takes_any(lake, suffix):
    lake.put(f"1.{suffix}", {"x": [1]})
    lake.run()
    lake.put(f"2.{suffix}", {"x": [1], "z": [5]})
    assert "gets z" in str(lake.run().notes)
    assert column(lake, "y") == [2, 7]


@pytest.mark.parametrize("suffix", ["parquet", "csv"])
def test_a_column_is_dropped_only_if_it_repeats_its_folder(lake, suffix):
    times = [datetime(2026, 3, 1, 9), datetime(2026, 3, 1, 17)]
    content = {"x": [1, 2], "z": 1, "at": times, "m": 3, "vip": True, "on": datetime(2026, 3, 1)}
    lake.put(f"at=2026-03-01/m=03/vip=true/on=2026-03-01/a.{suffix}", content)
    lake.run("named", keep_all=True)
    assert list(rows(lake)[0]) == ["x", "z", "output", "model_version", "error", "input_at"]
    assert list(map(str, lake.table()["input_at"])) == list(map(str, times))


@pytest.mark.parametrize("options", [{"keep_all": True}, {"keep": ["__index_level_0__"]}])
def test_a_stored_index_is_kept_but_is_no_feature(lake, options):
    lake.put("a.parquet", pd.DataFrame({"x": [1, 2]}, index=[907, 13]).iloc[[0, 1, 1]])
    lake.run("cells", **options)
    assert column(lake, "__index_level_0__") == [907, 13, 13]
    assert column(lake, "output") == ["[1]", "[2]", "[2]"]


@pytest.mark.parametrize("options", [{"keep_all": True}, {"keep": ["tip"]}])
def test_a_very_late_number_of_json_is_kept_as_one(lake, options):
    lake.put("a.jsonl", b'{"x": 1, "z": 1, "tip": null}\n' * 40_000 + b'{"x": 1, "z": 1, "tip": 2.5}\n')
    lake.run("named", **options)
    assert column(lake, "tip")[-2:] == [None, 2.5]


def test_a_number_that_no_sampled_file_shows_is_text_with_a_note(lake):
    for at in range(300):
        lake.put(f"{at:03}.jsonl", {"x": [1], "z": [1], "tip": [2.5 if at == 297 else None]})
    assert "--schema" in str(lake.run("named", keep=["tip"]).notes)
    lake.put("300.jsonl", {"x": [1], "z": [1], "tip": [3.5]})
    lake.run("named", keep=["tip"])
    assert list(filter(None, column(lake, "tip"))) == ["2.5", "3.5"]
