from __future__ import annotations

import io
import json

import joblib
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
from PIL import Image
from sklearn.linear_model import LogisticRegression

from tests.cluster.harness import TOP

pytestmark = pytest.mark.cluster

SUFFIXES = ["parquet", "csv", "jsonl"]


@pytest.fixture(scope="module")
def churn(located):
    client, root = located
    rng = np.random.default_rng(1)
    table = pd.DataFrame(
        {"a": rng.normal(size=6000).round(4), "day": np.repeat([1, 2], 3000), "b": np.arange(6000) % 7}
    )
    model = LogisticRegression().fit(table, table.a + table.day > 1.5)
    joblib.dump(model, root / "churn.joblib")
    client.deploy("churn", root / "churn.joblib")
    return table.assign(id=[f"{row:05d}" for row in range(6000)]), model.predict_proba(table)[:, 1]


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("suffix", [*SUFFIXES, "snappy", "csv.gz"])
def test_hive_folders_in_splits_equal_the_library(lake, churn, suffix):
    table, expected = churn
    for day, rows in table.groupby("day"):
        lake.put(f"day={day}/t.{suffix}", rows.drop(columns="day"))
    lake.put(f"day=2/z.{suffix}", table.drop(columns="day")[:0])
    lake.put("_SUCCESS", b"x")
    lake.put("day=1/.t.crc", b"x")
    lake.run("churn", keep=["id", "day"], batch_size=1000)
    assert lake.parts()[:4] == [f"day={day}/t.{suffix}.0000{n}.parquet" for day, n in ((1, 0), (1, 1), (1, 2), (2, 0))]
    names = pq.read_schema(lake.output / lake.parts()[0]).names
    assert names == ["id", "label", "probability_False", "probability_True", "model_version", "error"]
    found = lake.table()
    assert (list(found.id), list(found.day)) == (list(table.id), list(table.day))
    np.testing.assert_allclose(found.probability_True, expected, rtol=1e-12)
    assert (lake.info.queries, lake.info.done) == (6000, 6000)
    assert lake.info.dataset.files_done == lake.info.dataset.files


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("suffix", SUFFIXES)
def test_code_gets_hive_keys_and_rows_are_numbered_in_their_file(lake, suffix):
    lake.put(f"x=4/t.{suffix}", {"z": range(30_000), "b": ['a "long",\ntext'] * 30_000})
    lake.run(batch_size=12_000)
    found = lake.table()
    assert len(lake.parts()) > 2
    assert (set(found.y - found.row), set(found.file), list(found.row)) == (
        {8},
        {f"x=4/t.{suffix}"},
        list(range(30_000)),
    )


@pytest.mark.parametrize("name", ["_delta_log/0.json", "_temporary/0/a.parquet", "b.csv", "b.xlsx", "k=1/b.parquet"])
def test_table_that_could_be_misread_is_refused(lake, name):
    lake.put("a.parquet", {"x": [1]})
    lake.put(name, b"x\n1\n")
    lake.run(state="failed")
    assert not lake.output.exists()


def test_partition_of_a_delta_table_is_refused(lake):
    lake.put("k=1/a.parquet", {"x": [1]})
    lake.put("_delta_log/0.json", b"{}")
    lake.run(source="in/k=1", state="failed")
    assert "Delta" in lake.info.reason


@pytest.mark.parametrize("suffix", SUFFIXES)
def test_first_run_fixes_the_types(lake, suffix):
    lake.put(f"a.{suffix}", {"x": [1, 2, 3], "z": 0})
    lake.run()
    for name, cells in {"fraction": [1.5, 2], "missing": [1, None], "text": ["u", "v"], "fits": [7, 8]}.items():
        lake.put(f"{name}.{suffix}", {"x": cells, "z": 0})
    report = lake.run(state="failed")
    assert [one.file for one in report.failed_files] == [f"{name}.{suffix}" for name in ("fraction", "text")]
    assert all("'x'" in one.error for one in report.failed_files)
    np.testing.assert_array_equal(lake.table().y, [2, 4, 6, 14, 16, 2, np.nan])
    (lake.input / f"text.{suffix}").unlink()
    lake.run(schema={"x": "float64"})
    np.testing.assert_array_equal(lake.table().y, [2, 4, 6, 14, 16, 3, 4, 2, np.nan])


@pytest.mark.parametrize("suffix", SUFFIXES)
def test_model_without_column_names_gets_one_order_from_all_files(lake, suffix):
    (lake.folder / "first.py").write_text("def predict(batch):\n    return batch[:, 0]\n")
    if "first" not in [one.model for one in lake.client.models()]:
        lake.client.deploy("first", lake.folder / "first.py")
    for name, columns in {"a": "uv", "b": "uv", "c": "vu", "d": "uw"}.items():
        lake.put(f"{name}.{suffix}", {column: [ord(column) + 0.5] * 2 for column in columns})
    report = lake.run("first", state="failed")
    if suffix == "jsonl":  # the keys of objects have no order
        assert "columns = [" in lake.info.reason
        return
    assert [one.file for one in report.failed_files] == [f"d.{suffix}"]
    assert list(lake.table().output) == [ord("u") + 0.5] * 6


def test_interacting_rows_need_per_file(lake):
    lake.put("a.csv", {"x": [1.0, 2.0, 6.0], "z": 0})
    lake.put("b.csv", {"x": [10.0, 20.0], "z": 0})
    lake.run("centre", state="failed")
    assert "--per-file" in lake.info.reason
    assert not lake.output.exists()
    lake.run("centre", per_file=True, batch_size=1)
    assert list(lake.table().iloc[:, 2]) == [-2, -1, 3, -5, 5]


def test_dataframe_code_gets_a_single_file_in_one_call_and_no_second_file(lake):
    lake.put("a.parquet", {"x": [*range(2_999), 7]}, row_group_size=100)
    lake.run("repeats", batch_size=100)
    assert list(np.flatnonzero(lake.table().output)) == [2_999]
    results = lake.files()
    lake.put("b.parquet", {"x": [-1]})
    lake.run("repeats", state="failed")
    assert "batch = true" in lake.info.reason
    assert lake.files() == results
    assert lake.run("repeats", per_file=True).scored == 1


def test_per_file_may_be_added_to_a_run_that_keeps_history(lake):
    lake.put("a.csv", {"x": [1.0, 2.0], "z": 0})
    lake.run("double", keep_history=True)
    lake.put("b.csv", {"x": [10.0, 20.0], "z": 0})
    assert lake.run("double", keep_history=True, per_file=True).scored == 1
    assert len(lake.table()) == 4


def test_images_equal_an_ordinary_job(lake):
    lake.client.deploy("digits", TOP / "examples" / "digits" / "digits.onnx")
    for at, name in enumerate(["_DSC1.png", "b.png", "c.png", "more/d.png"]):
        Image.fromarray(np.random.default_rng(at).integers(0, 255, (8, 8), np.uint8)).save(file := io.BytesIO(), "png")
        lake.put(name, file.getvalue())
    lake.put("labels.csv", b"x\n1\n")
    lake.put("other/broken.png", b"no image")
    lake.run("digits")
    found, expected = lake.table().sort_values("file"), lake.client.infer("digits", lake.input).to_pandas(check=False)
    assert list(found.file) == list(expected["query"])
    assert list(found.error.notna()) == [False] * 4 + [True]
    np.testing.assert_allclose(found.iloc[:, 2:-2].astype(float), expected.iloc[:, 1:-1].astype(float), atol=1e-5)


def test_each_text_or_file_is_one_row(lake):
    for name, content in {"a": "é\nb".encode("utf-16"), "b": b"", "c": b"\xff\x00\xe9"}.items():
        lake.put(f"{name}.txt", content)
    lake.run("length")
    np.testing.assert_array_equal(lake.table().output, [3, 0, np.nan])
    lake.run("size")
    assert list(lake.table().output) == [8, 0, 3]


def test_one_file_in_other_formats_keeps_text_as_text(lake):
    lake.put("a.csv", b"id;x\r\n007;1\r\n=A1;2\r\n")
    lake.run(source="in/a.csv", keep="id", format="csv")
    assert (lake.output / "a.csv.00000.csv").read_text().splitlines()[2].startswith("'=A1,4,")
    lake.run(source="in/a.csv", keep="id", format="jsonl")
    assert lake.parts() == ["a.csv.00000.jsonl"]
    assert list(pd.read_json(lake.output / lake.parts()[0], lines=True).id) == ["007", "=A1"]


@pytest.mark.parametrize(
    ("suffix", "content"), [("csv", b"x,z\noops,0\nbad,0\n"), ("csv", b"Access Denied"), ("parquet", b"PAR1")]
)
def test_bad_file_in_the_sample_fails_alone(lake, suffix, content):
    lake.put(f"a.{suffix}", content)
    lake.put(f"b.{suffix}", {"x": [1, 2], "z": 0})
    assert [one.file for one in lake.run(state="failed").failed_files] == [f"a.{suffix}"]
    assert list(lake.table().y) == [2, 4]


def test_rows_that_raise_or_crash_get_errors_and_columns_go_by_name(lake):
    lake.put("a.csv", {"x": [1, 2, 13], "z": 5})
    lake.put("b.csv", {"z": 5, "x": [4, 8]})
    lake.put("c.csv", {"z": 5, "x": [0]})
    lake.run("inverse")
    np.testing.assert_array_equal(lake.table().output, [1, 0.5, np.nan, 0.25, 0.125, np.nan])


def test_categories_keep_their_codes_and_an_empty_column_stays_open(lake):
    lake.put("a.parquet", {"x": pd.Categorical(["a", "b"]), "note": np.nan, "n": pd.array([1, 2], "Int64")})
    lake.run("codes")
    lake.put("b.parquet", {"x": pd.Categorical(["b", "c"]), "note": "text", "n": pd.array([1, None], "Int64")})
    lake.run("codes")
    assert list(lake.table().output) == [0, 1, 1, 2]


def test_all_samples_the_file_that_did_not_fit(lake):
    for at in range(20):
        lake.put(f"{at}.parquet", {"x": [at, 0.5 if at == 3 else 1]})
    assert lake.run(state="failed").failed == 1
    assert lake.run(all=True).scored == 20


def test_chosen_column_is_not_cut_at_blanks_and_json_keeps_optional_keys(lake):
    lake.put("csv/a.csv", b"title\nhello there\nyo you\nNew York\n")
    lake.run("length", source="in/csv/", output="texts/", column="title")
    assert list(pd.read_parquet(lake.folder / "texts").output) == [11, 6, 8]
    lake.put("json/a.jsonl", {"x": [1, 2]})
    lake.put("json/b.jsonl", {"x": [3], "tag": "new"})
    lake.run(source="in/json/", keep_all=True)
    assert list(lake.table().tag.fillna("")) == ["", "", "new"]


def test_part_without_a_header_needs_names_also_on_a_later_night(lake):
    (lake.folder / "first.py").write_text("def predict(batch):\n    return batch[:, 0]\n")
    (lake.folder / "first.toml").write_text('columns = ["a", "day", "b"]\n')
    lake.client.deploy("first", lake.folder / "first.py", yes=True)
    lake.put("a.csv", b"b,day,a\n1,2,0.5\n")
    lake.run("first")
    lake.put("b.csv", b"1,2,0.5\n")
    for _ in range(2):
        assert [one.file for one in lake.run("first", state="failed").failed_files] == ["b.csv"]
        manifest = lake.manifest()
        del manifest["types"]["has_header"]  # as 0.4.0 writes it
        (lake.output / "_manifest.json").write_text(json.dumps(manifest, separators=(",", ":")))
    assert lake.run("first", names=["b", "day", "a"]).scored == 2
    assert list(lake.table().output) == [0.5, 0.5]


def test_field_that_json_parts_lack_is_null_unless_all_do(lake):
    lake.put("a.jsonl", b'{"x": 1}\n' * 5)
    lake.run(keep="coupon", state="failed")
    lake.put("b.jsonl", b'{"x": 1}\n' * 1500 + b'{"x": 1, "coupon": "A"}\n')
    lake.run(keep="coupon", batch_size=700)
    assert lake.table().coupon.dropna().to_dict() == {1505: "A"}
