"""Equal or wider types do not stop a night, and what cannot be written fails in the plan."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

from tests.cluster.datasets.delta_tables import add, commit, field, metadata, protocol, query

pytestmark = [pytest.mark.cluster, pytest.mark.sampled_in_ci]
each_output = pytest.mark.parametrize("format", ["parquet", "delta"])
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
INT96 = {"use_deprecated_int96_timestamps": True}


def put(lake, number, columns, **options):
    """One row for the model `named`, whose result is 10 times the file's number."""
    lake.input.mkdir(exist_ok=True)
    rows = len(next(iter(columns.values())))
    table = pa.table({"x": [number] * rows, "z": [0] * rows, **columns})
    pq.write_table(table, lake.input / f"{number:03}.parquet", **options)


def whole(lake, format):
    """The output as one table, on which two readers agree."""
    if format == "delta":
        table = DeltaTable(lake.output).to_pyarrow_table()
        assert len(query(lake.output)) == len(table)
    else:
        table = pq.read_table(lake.output)
        assert len(pl.read_parquet([lake.output / name for name in lake.parts()])) == len(lake.table()) == len(table)
    return table.take(pa.compute.sort_indices(table["output"]))


def error_of(report):
    (failed,) = report.failed_files
    assert "--all" not in failed.error
    return failed.error


def times(unit, zone):
    kind = pa.timestamp(unit, zone)
    return {"at": pa.array([NOON], kind), "in": pa.array([[{"at": NOON}]], pa.list_(pa.struct({"at": kind})))}


@each_output
@pytest.mark.parametrize("step", [1, -1])
def test_zoned_times_are_instants(lake, format, step):
    nights = [("us", "Europe/Berlin", {}), ("ms", "Etc/UTC", {}), ("ns", "+00:00", {}), ("us", "UTC", INT96)]
    for number, (unit, zone, options) in enumerate(nights[::step]):
        put(lake, number, times(unit, zone), **options)
        assert lake.run("named", keep=["at", "in"], format=format).scored == 1
        assert "widened" not in lake.info.note
    noon = NOON if step == 1 else NOON.replace(tzinfo=None)  # as INT96 alone comes back
    assert whole(lake, format).select(["at", "in"]).to_pylist() == [{"at": noon, "in": [{"at": noon}]}] * 4
    lake.run("named", keep=["at", "in"], format=format, all=True)
    assert whole(lake, format)["at"].to_pylist() == [NOON] * 4


@pytest.mark.parametrize("step", [1, -1])
def test_the_model_gets_all_instants_in_one_zone(lake, step):
    for number, (zone, options) in enumerate([("Europe/Berlin", {}), ("UTC", {}), ("UTC", INT96)][::step]):
        put(lake, number, {"at": times("us", zone)["at"]}, **options)
        assert lake.run("cells").scored == 1
    assert len({cells.partition(", ")[2] for cells in lake.table()["output"]}) == 1


@pytest.mark.parametrize("zones", [("UTC", None), (None, "UTC")])
def test_a_naive_time_does_not_fit_a_zoned_one(lake, zones):
    put(lake, 0, times("us", zones[0]))
    lake.run("named", keep=["at"])
    put(lake, 1, times("us", zones[1]))
    assert "another output, with --schema at=string" in error_of(lake.run("named", keep=["at"], state="failed"))
    lake.run("named", keep=["at"], schema={"at": "string"}, output="text/")


@pytest.mark.parametrize("suffix", ["parquet", "csv", "jsonl", "delta"])
def test_a_first_null_reaches_the_model_as_from_pandas(lake, suffix):
    for number, columns in enumerate([{"x": [1, 2], "b": [True, False]}, {"x": [3, None], "b": [None, True]}]):
        if suffix == "delta":
            write_deltalake(lake.input, pa.table(columns), mode="append")
        else:
            lake.put(f"{number}.{suffix}", columns)
        report = lake.run("cells")
        assert (report.scored, lake.run(output="doubled/").scored) == (1, 1)
    assert "--schema x=float64" in str(report.notes)
    assert "--schema b=bool" in str(report.notes)
    assert {"[1, True]", "[nan, True]"} < set(lake.table()["output"])
    assert pq.read_table(lake.folder / "doubled").sort_by("y")["y"].to_pylist() == [2, 4, 6, None]


@pytest.mark.parametrize("first", [[1, 2], [1, None]])
def test_long_integers_stay_exact_in_a_split_without_the_null(lake, first):
    lake.input.mkdir()
    pq.write_table(pa.table({"x": first}), lake.input / "0.parquet")
    lake.run("cells")
    pq.write_table(pa.table({"x": [2**60 + 1, 2**60 + 3, 5, None]}), lake.input / "1.parquet")
    assert lake.run("cells", batch_size=2).scored == 1
    assert {f"[{2**60 + 1}]", f"[{2**60 + 3}]"} < set(lake.table()["output"])


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (pd.array([1], "int32"), [2**60 + 1]),
        (pd.array([1], "Int32"), pd.array([2**40, None], "Int64")),
        (pd.array([0.5], "float32"), [0.1]),
        ([Decimal("1.5")], [Decimal("12.25")]),
        (pd.DatetimeIndex([NOON]).as_unit("ms"), [pd.Timestamp(NOON.replace(microsecond=3))]),
    ],
)
def test_a_wider_column_reaches_the_model_with_its_values(lake, first, second):
    lake.put("0.parquet", {"x": first})
    lake.run("cells")
    lake.put("1.parquet", {"x": second})
    report = lake.run("cells")
    assert (report.scored, len(report.notes)) == (1, 1)
    own = pd.read_parquet(lake.input / "1.parquet").astype(object).values.tolist()[0]
    assert lake.table()["output"][1] == repr(own)


@pytest.mark.parametrize(("kind", "value"), [("int32", 2**40), ("float32", 0.1)])
def test_the_result_of_a_wider_column_is_exact(lake, kind, value):
    lake.put("0.parquet", {"x": pd.array([1], kind)})
    lake.run()
    lake.put("1.parquet", {"x": [value]})
    lake.run()
    assert lake.table()["y"].tolist() == [2, 2 * value]


@each_output
def test_int96_widens_milliseconds_only_to_microseconds(lake, format):
    nights = [(NOON, "ms", {}), (NOON.replace(microsecond=3), "us", INT96), (NOON.replace(year=9999), "ms", {})]
    for number, (time, unit, options) in enumerate(nights):
        put(lake, number, {"at": pa.array([time], pa.timestamp(unit, "UTC"))}, **options)
        lake.run("named", keep=["at"], format=format)
    assert whole(lake, format)["at"].to_pylist() == [time for time, _, _ in nights]


def required(kind):
    return pa.field("a", kind, nullable=False)


WIDER = {
    "long": (pa.array([1], pa.int32()), pa.array([2**40])),
    "fraction": (pa.array([1]), pa.array([2.5])),
    "double": (pa.array([0.5], pa.float32()), pa.array([0.1])),
    "decimal": (pa.array([Decimal("1.5")]), pa.array([Decimal("12345.678")])),
    "price": (pa.array([1], pa.int32()), pa.array([Decimal("0.25")])),
    "unsigned": (pa.array([-1]), pa.array([2**64 - 1], pa.uint64())),
    "micro": (pa.array([1], pa.timestamp("ms", "UTC")), pa.array([1], pa.timestamp("us", "Asia/Tokyo"))),
    "null": (pa.array([None]), pa.array([5])),
    "no items": (pa.array([None]), pa.array([[]], pa.list_(pa.int32()))),
    "json": (pa.array(["1"]), pa.array(["[2]"], pa.json_())),
    "ids": (pa.array([None], pa.float64()), pa.array([2**60 + 1])),
    "view": (pa.array([[1]], pa.list_view(pa.int8())), pa.array([[999]])),
    "empty": (pa.array([[]]), pa.array([[1, 2]])),
    "guessed": (pa.array([[]], pa.list_(pa.string())), pa.array([[{"a": 1}]])),
    "nested": (pa.array([{"a": [1], "b": None}]), pa.array([{"a": [1.5], "b": True}])),
    "map": (
        pa.array([[("k", 1)]], pa.map_(pa.string(), pa.int8())),
        pa.array([[("k", 999)]], pa.map_(pa.string(), pa.int64())),
    ),
    "length": (pa.array([[1, 2]], pa.list_(pa.int64(), 2)), pa.array([[1]])),
    "required": (pa.array([{"a": 1}], pa.struct([required(pa.int64())])), pa.array([{"a": None}])),
}


@each_output
def test_history_stays_when_columns_are_widened(lake, format):
    options = {"keep": list(WIDER), "format": format, "keep_history": True}
    put(lake, 1, {name: first for name, (first, _) in WIDER.items()})
    lake.run("named", **options)
    (version,) = whole(lake, format)["model_version"].to_pylist()
    (lake.folder / "named.py").write_text(f"def predict(batch):\n    return batch @ [100, 1]  # {lake.folder}\n")
    (lake.folder / "named.toml").write_text('columns = ["x", "z"]\n')
    lake.client.deploy("named", lake.folder / "named.py")
    try:
        put(lake, 2, {name: second for name, (_, second) in WIDER.items()})
        assert lake.run("named", **options).scored == 1
        assert "long is widened from int32 to int64" in lake.info.note
        table, files = whole(lake, format), lake.files()
        assert lake.run("named", **options).scored == 0
    finally:
        lake.deploy("named")
    assert lake.files() == files
    assert table["output"].to_pylist() == [10, 200]
    assert table["model_version"].to_pylist() == [version, version + 1]
    for name, (first, second) in WIDER.items():
        assert table[name].to_pylist() == first.to_pylist() + second.to_pylist(), name


@each_output
def test_results_of_expired_inputs_are_widened_too(lake, format):
    options = {"keep_all": True, "format": format, "delete": False}
    for number, columns in enumerate([{"v": [1]}, {"v": [2], "output": [1]}, {"v": [2.5], "output": [1.5]}]):
        put(lake, number, columns)
        lake.run("named", **options)
        (lake.input / f"{number:03}.parquet").unlink()
    parts = [pq.read_table(lake.output / name) for name in lake.parts()] if format == "parquet" else []
    table = pa.concat_tables(parts, promote_options="default") if parts else whole(lake, format)
    assert table.select(["v", "input_output"]).to_pydict() == {"v": [1, 2, 2.5], "input_output": [None, 1, 1.5]}


@each_output
@pytest.mark.parametrize("padding", [0, 2**19])
def test_wider_types_whose_values_fit_change_nothing(lake, format, padding):
    options = {"keep": ["a", "b", "c", "d"], "format": format}
    first = {"a": pa.array([1], pa.int32()), "b": [1], "c": pa.array([1], pa.float32()), "d": [[1]]}
    put(lake, 0, first)
    lake.run("named", **options)
    before = {name: time for name, time in lake.files().items() if name in lake.parts()}
    second = {"a": [2, 3], "b": [2.0, None], "c": [0.5, float("nan")], "d": [[2.0], None]}
    put(lake, 1, second | {"unread": [bytes(padding), b""]}, compression="none")
    lake.run("named", **options)
    assert before.items() < lake.files().items()
    assert whole(lake, format).select(list(first)).schema.types == pa.table(first).schema.types
    put(lake, 2, second | {"b": [1.0, 2.5], "unread": [bytes(padding), b""]}, compression="none")
    lake.run("named", **options)
    assert whole(lake, format).schema.types[:3] == [pa.int32(), pa.float64(), pa.float32()]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([Decimal(4 * 10**20)], pa.array([Decimal("0.5")], pa.decimal128(38, 18))),
        ([2**60 + 1], [0.5]),
        ([datetime(9999, 1, 1)], pa.array([1], pa.timestamp("ns"))),
        ([1], ["one"]),
    ],
)
def test_no_type_is_chosen_that_loses_earlier_values(lake, first, second):
    put(lake, 0, {"v": first})
    lake.run("named", keep=["v"])
    put(lake, 1, {"v": second})
    assert "run again" not in (error := error_of(lake.run("named", keep=["v"], state="failed")))
    assert "--schema v=string" in error
    (lake.input / "001.parquet").unlink()
    lake.run("named", keep=["v"])
    assert whole(lake, "parquet")["v"].to_pylist() == first


def test_the_year_9999_of_spark_does_not_keep_another_column_from_widening(lake):
    for number, value in enumerate((1, 1.5)):
        put(lake, number, {"until": [datetime(9999, 12, 31)], "v": [[value]]}, **INT96)
        lake.run("named", keep=["until", "v"])
    assert whole(lake, "parquet")["v"].to_pylist() == [[1], [1.5]]


def test_parquet_gets_nanoseconds(lake):
    for number, unit in enumerate(("us", "ns")):
        put(lake, number, {"v": pa.array([1], pa.timestamp(unit))})
        lake.run("named", keep=["v"])
    assert whole(lake, "parquet")["v"].cast(pa.int64()).to_pylist() == [1000, 1]


@pytest.mark.parametrize("format", ["parquet", "csv", "jsonl"])
@pytest.mark.parametrize("nights", [1, 2])
def test_late_fractions_of_json(lake, format, nights):
    line = b'{"x": 1, "z": 1, "v": %b}\n'
    for number, content in enumerate((line % b"1", line % b"2.0" * 100 + line % b"2" * 30_000 + line % b"2.5")):
        lake.put(f"{number}.jsonl", content)
        if number or nights == 2:
            lake.run("named", keep=["v"], format=format)
    read = {"parquet": pd.read_parquet, "csv": pd.read_csv, "jsonl": lambda path: pd.read_json(path, lines=True)}
    assert pd.concat(read[format](lake.output / name) for name in lake.parts())["v"].sum() == 1 + 60_200 + 2.5


def test_a_file_that_the_planner_has_not_seen_succeeds_in_the_next_run(lake):
    put(lake, 0, {"v": [0]})
    lake.run("named", keep=["v"])
    for number in range(1, 300):
        put(lake, number, {"v": [0.5 if number == 297 else 1]})
    assert "run again" in error_of(lake.run("named", keep=["v"], state="failed"))
    assert lake.run("named", keep=["v"]).scored == 1
    assert sum(whole(lake, "parquet")["v"].to_pylist()) == 298.5


@each_output
def test_the_type_widening_of_a_delta_input_keeps_history(lake, format):
    options, features = {"keep": ["v", "on"], "format": format, "keep_history": True}, ("typeWidening", "timestampNtz")
    first = {"x": [1], "z": [0], "v": pa.array([1], pa.int32()), "on": [date(2026, 3, 1)]}
    columns = metadata(field("x"), field("z"), field("v", "integer"), field("on", "date"))
    commit(lake.input, protocol(*features), columns, add(lake.input, "a.parquet", first))
    lake.run("named", **options)
    second = {"x": [2], "z": [0], "v": [2**40], "on": [datetime(2026, 3, 2, 9)]}
    columns = metadata(field("x"), field("z"), field("v"), field("on", "timestamp_ntz"))
    commit(lake.input, columns, add(lake.input, "b.parquet", second))
    assert lake.run("named", **options).scored == 1
    expected = {"v": [1, 2**40], "on": [datetime(2026, 3, 1), datetime(2026, 3, 2, 9)]}
    assert whole(lake, format).select(["v", "on"]).to_pydict() == expected


@pytest.mark.parametrize(
    ("first", "second", "words"),
    [
        ({"s": [[{"gsp": 1}]]}, {"s": [[{"gsp": 1, "GSP": 2}]]}, "gsp, GSP differ only by case"),
        ({"v": [1]}, {"v": [1], "t": pa.array([1], pa.time64("us"))}, "--schema t=string"),
        ({"t": pa.array([1000], pa.timestamp("ns"))}, {"t": pa.array([1], pa.timestamp("ns"))}, "nanoseconds"),
    ],
)
def test_what_delta_cannot_store_fails_in_the_plan(lake, first, second, words):
    options = {"keep_all": True, "format": "delta"}
    put(lake, 0, first)
    lake.run("named", **options)
    put(lake, 1, second)
    files = lake.files()
    for more in ({}, {"dry_run": True}, {"output": "new/"}):
        lake.run("named", state="failed", **options, **more)
        assert words in lake.info.reason
    assert (lake.files(), (lake.folder / "new").exists()) == (files, False)
    lake.run("named", output="text/", keep=[name := list(second)[-1]], schema={name: "string"}, format="delta")


def test_columns_that_differ_by_case_fail_in_the_plan_unless_one_comes_later(lake):
    options = {"keep_all": True, "format": "delta"}
    put(lake, 0, {"gsp": [1]})
    lake.run("named", **options)
    put(lake, 1, {"gsp": [1], "GSP": [2]})
    lake.run("named", **options)
    assert set(query(lake.output)["input_GSP"].to_pylist()) == {None, 2}
    lake.run("named", state="failed", output="new/", **options)
    assert ("gsp, GSP" in lake.info.reason, (lake.folder / "new").exists()) == (True, False)


def test_keys_that_differ_by_case_fail_in_the_plan(lake):
    lake.put("day=1/DAY=2/a.jsonl", json.dumps({"x": 1, "z": 1}).encode())
    lake.run("named", format="delta", state="failed")
    assert "day, DAY differ only by case" in lake.info.reason
    assert not lake.output.exists()
