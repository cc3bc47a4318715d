"""Many small tables share a part, which has what their own parts would have."""

from __future__ import annotations

import gzip
import io
import json

import pandas as pd
import pyarrow.parquet as pq
import pytest
from deltalake import convert_to_deltalake

from idunno.jobs.datasets.planning import MANY_TABLES
from tests.cluster.datasets.delta_tables import query

pytestmark = pytest.mark.cluster

FILES = MANY_TABLES + 4
NOT_PARQUET = "its content is not parquet"


def columns(number, rows=3):
    first = 100 * (number + 1)
    ids = range(first, first + rows)
    return {"id": list(ids), "x": [float(one) for one in ids], "z": [1.5] * rows}


def put_many(lake, suffix):
    for number in range(FILES):
        own = columns(number)
        lake.put(f"{number:03}.{suffix}", dict(reversed(own.items())) if number % 3 == 1 else own)


def read(folder, output_format):
    if output_format == "delta":
        return query(folder).to_pandas().sort_values("id", ignore_index=True)
    parts = sorted(folder.glob(f"*.{output_format}"))
    if output_format == "parquet":
        return pq.read_table(parts).to_pandas()
    lines = [part.read_text().splitlines(keepends=True) for part in parts]
    if output_format == "jsonl":
        return pd.DataFrame(json.loads(line) for of_part in lines for line in of_part)
    return pd.read_csv(io.StringIO(lines[0][0] + "".join(line for of_part in lines for line in of_part[1:])))


def run_both(lake, model, *, state="success", **options):
    """The rows and the report of a grouped run, which must equal those of one without groups."""
    output_format = options.get("format", "parquet")
    alone = lake.run(model, state=state, output="alone/", batch_size=1000, **options)  # which gives each file a part
    grouped = lake.run(model, state=state, **options)
    assert len(list(lake.output.glob(f"*.{output_format}"))) < FILES / 4
    table = read(lake.output, output_format)
    pd.testing.assert_frame_equal(table, read(lake.folder / "alone", output_format))
    # There, the planner finds what is no Parquet file, and has other words for it.
    expected = {name: NOT_PARQUET if "not a Parquet" in error else error for name, error in failures(alone).items()}
    assert failures(grouped) == expected
    assert (grouped.scored, grouped.row_errors) == (alone.scored, alone.row_errors)
    assert {note.cause: note.count for note in grouped.notes} == {note.cause: note.count for note in alone.notes}
    return table, grouped


def failures(report):
    return {one.file: one.error for one in report.failed_files}


@pytest.mark.parametrize("model", ["double", "named"])
def test_parquet_files_with_bad_and_empty_ones(lake, model):
    put_many(lake, "parquet")
    lake.put("020.parquet", b"no table")
    lake.put("021.parquet", {"id": [1], "z": [1.0]})
    lake.put("022.parquet", columns(22) | {"x": ["a", "b", "c"]})
    lake.put("023.parquet", pd.DataFrame(columns(23))[:0])
    table, report = run_both(lake, model, state="failed")
    assert set(failures(report)) == {"020.parquet", "021.parquet", "022.parquet"}
    assert list(table.row) == [0, 1, 2] * (FILES - 4)
    counts = [rows for part in lake.manifest()["parts"] for rows in part.get("file_rows", ())]
    assert sorted(counts) == [0] + [3] * (FILES - 4)


@pytest.mark.parametrize(("model", "output_format"), [("double", "parquet"), ("named", "csv")])
def test_csv_files_with_their_own_dialects(lake, model, output_format):
    put_many(lake, "csv")
    lake.put("020.csv", columns(20), sep=";", decimal=",")
    lake.put("021.csv", columns(21), sep="\t", encoding="utf-16")
    lake.put("022.csv", b"id,x,z\n")
    lake.put("023.csv", b"id,x,z\n1,2.5,3.5\n2,2.5,3.5,4,5\n3,2.5,3.5\n")
    lake.put("024.csv", b"Access denied\n")
    lake.put("025.csv", b"id,x,z\n1,a,1.5\n2,b,1.5\n")
    lake.put("025b.csv.gz", gzip.compress(b"z,x,id\n1.5,2.5,7\n"))
    table, report = run_both(lake, model, state="failed", keep="id", format=output_format)
    assert set(failures(report)) == {"024.csv", "025.csv"}
    assert table.error.count() == report.row_errors == 1


def test_json_lines_with_row_errors_and_a_field_that_some_lack(lake):
    put_many(lake, "jsonl")
    lake.put("000.jsonl", columns(0) | {"tag": list("abc")})
    lake.put("021.jsonl", b'{"id": 1, "x": 1.5, "z": 2}\n{broken\n{"id": 3, "x": 1.5, "z": 2}\n')
    table, report = run_both(lake, "named", keep=["id", "tag"], format="jsonl")
    assert (report.row_errors, list(table.tag.dropna())) == (1, list("abc"))


def test_file_with_a_misfitting_kept_column_fails_alone(lake):
    put_many(lake, "parquet")
    lake.put("021.parquet", columns(21) | {"id": [[1], [2], [3]]})
    _, report = run_both(lake, "named", state="failed", keep="id")
    assert set(failures(report)) == {"021.parquet"}


def test_kept_categories_of_all_files_fit_into_one_part(lake):
    for number in range(FILES):
        lake.put(f"{number:03}.parquet", columns(number) | {"tag": pd.Categorical(f"{number}{c}" for c in "abc")})
    lake.run("named", keep="tag")
    assert list(lake.table().tag) == [f"{number}{c}" for number in range(FILES) for c in "abc"]


def test_delta_table_with_a_missing_file(lake):
    put_many(lake, "parquet")
    convert_to_deltalake(lake.input)
    table, _ = run_both(lake, "named", keep="id", format="delta")
    assert list(table.id) == [one for number in range(FILES) for one in columns(number)["id"]]
    (lake.input / "020.parquet").unlink()
    report = lake.run("named", state="failed", output="again/", keep="id")
    assert ["does not exist" in error for error in failures(report).values()] == [True]
    assert len(read(lake.folder / "again", "parquet")) == 3 * (FILES - 1)


def test_rejected_rows_and_a_row_that_kills_the_process(lake):
    put_many(lake, "parquet")
    lake.put("020.parquet", columns(20, 16) | {"x": [0.0] * 16})
    lake.put("021.parquet", columns(21) | {"x": [0.0] * 3})
    lake.put("022.parquet", columns(22) | {"x": [1.0, 13.0, 2.0]})
    report, table = lake.run("inverse", state="failed"), lake.table()
    assert set(failures(report)) == {"020.parquet"}
    failed = table[table.error.notna()]
    assert list(zip(failed.file.str[:3], failed.row, strict=True)) == [("021", 0), ("021", 1), ("021", 2), ("022", 1)]
    assert "died of this row" in failed.error.iloc[-1]
    assert len(table) == 3 * (FILES - 1)


@pytest.mark.parametrize("stages", ["of-x+of-z", "of-x=1,of-z=1 negated"])
def test_application(lake, stages):
    models = {
        "of-x": ("assert batch.min() >= 0\n    return batch[:, 0] / 2", 'columns = ["x"]'),
        "of-z": ("return batch[:, 0] * 2", 'columns = ["z"]'),
        "negated": ("return -batch.reshape(len(batch))", ""),
    }
    for name in models.keys() - {one.model for one in lake.client.models()}:
        (lake.folder / name).mkdir()
        (lake.folder / name / "model.py").write_text(f"def predict(batch):\n    {models[name][0]}\n")
        (lake.folder / name / "model.toml").write_text(models[name][1])
        lake.client.deploy(name, lake.folder / name)
    lake.client.set_application("small", stages.split())
    put_many(lake, "csv")
    lake.put("020.csv", b"id,x\n1,2\n2,3\n3,4\n4,5\n")
    lake.put("021.csv", b"id,x,z\n")
    lake.put("022.csv", b"id,x,z\n1,a,a\n2,b,b\n")
    lake.put("023.csv", b"id,x,z\n1,a,a\n2,2,2\n")
    lake.put("024.csv", columns(24, 64) | {"x": [-1.0] * 64} if "+" in stages else columns(24))
    table, report = run_both(lake, "small", state="failed")
    assert set(failures(report)) == {"020.csv", "022.csv"} | ({"024.csv"} if "+" in stages else set())
    assert table.error.count() == 1
