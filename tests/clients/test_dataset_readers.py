"""pandas, Polars, DuckDB and Spark read the output of a dataset job whose input Spark wrote."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pandas as pd
import pytest

pytest.importorskip("pyspark")
pytest.importorskip("duckdb")

import duckdb
import polars as pl

import idunno
from idunno.jobs.store import staged_name
from tests.clients import engines, nodes

pytestmark = pytest.mark.skipif(not shutil.which("java"), reason="Spark needs Java")

MODEL = """
import pandas as pd

def predict(batch: pd.DataFrame):
    if (batch["x"] < 0).any():
        raise ValueError('x is "negative",\\nwhich is wrong')
    return pd.DataFrame({"y": batch["x"] * 2})
"""
BAD = [15, 27]  # none on the first day
START = datetime(2024, 3, 1, 12, 0, 0, 123456, UTC)
ROWS = [
    (row, START + timedelta(hours=row), Decimal("1234.50") + row, -1.0 if row in BAD else row + 0.25, 1 + row // 10)
    for row in range(30)
]
TYPES = {
    "id": pl.Int64,
    "seen": pl.String,
    "price": pl.String,
    "y": pl.Float64,
    "model_version": pl.Int64,
    "error": pl.String,
}


def sql(source):
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        return database.sql(f"SELECT * FROM {source}").to_arrow_table().to_pandas()


READERS = {
    ("parquet", "pandas"): lambda out, _: pd.read_parquet(out),
    ("parquet", "polars"): lambda out, _: pl.read_parquet(f"{out}/**/*.parquet", hive_partitioning=True).to_pandas(),
    ("parquet", "duckdb"): lambda out, _: sql(f"read_parquet('{out}/**/*.parquet')"),
    ("parquet", "spark"): lambda out, spark: spark.read.parquet(str(out)).toPandas(),
    ("csv", "pandas"): lambda out, _: pd.concat(map(pd.read_csv, out.rglob("*.csv"))),
    ("csv", "polars"): lambda out, _: pl.scan_csv(f"{out}/**/*.csv", schema=TYPES).collect().to_pandas(),
    ("csv", "duckdb"): lambda out, _: sql(f"read_csv('{out}/**/*.csv', union_by_name=true)"),
    ("csv", "spark"): lambda out, spark: spark.read.csv(
        str(out), header=True, inferSchema=True, multiLine=True, escape='"'
    ).toPandas(),
    ("jsonl", "pandas"): lambda out, _: pd.concat(pd.read_json(part, lines=True) for part in out.rglob("*.jsonl")),
    ("jsonl", "polars"): lambda out, _: pl.scan_ndjson(f"{out}/**/*.jsonl", schema=TYPES).collect().to_pandas(),
    ("jsonl", "duckdb"): lambda out, _: sql(f"read_json('{out}/**/*.jsonl', union_by_name=true)"),
    ("jsonl", "spark"): lambda out, spark: spark.read.json(str(out)).toPandas(),
}


@pytest.fixture(scope="module")
def spark():
    with engines.spark_session() as session:
        session.conf.set("spark.sql.session.timeZone", "UTC")
        yield session


@pytest.fixture(scope="module")
def lake(spark, tmp_path_factory):
    """It has an output for each format, whose first part is empty."""
    folder = tmp_path_factory.mktemp("lake").resolve()
    table = spark.createDataFrame(ROWS, "id long, seen timestamp, price decimal(12, 2), x double, day int")
    table.write.partitionBy("day").parquet(f"{folder}/in")
    table.drop("day").limit(0).write.parquet(f"{folder}/in/day=0")
    (folder / "double.py").write_text(MODEL)
    (folder / "double.toml").write_text("batch = true\n")
    with nodes.running(1) as running, idunno.connect(running.directory) as client:
        running.command("deploy", "double", str(folder / "double.py"))
        url = f"file://{folder}/"
        client.add_location(url, write=url)
        for suffix in ("parquet", "csv", "jsonl"):
            job = client.infer(
                "double",
                f"{url}in/",
                output=f"{url}{suffix}/",
                keep=["id", "seen", "price"],
                format=suffix,
                max_errors=len(BAD),
            )
            info = job.wait()
            assert (info.state, info.errors) == ("success", len(BAD)), (info.reason, job.report())
            assert len(list((folder / suffix).glob(f"day=*/*.{suffix}"))) == 4
            (folder / suffix / "day=1" / staged_name(1)).write_bytes(b"PAR1 half a part")
    return folder


@pytest.mark.parametrize(("suffix", "reader"), READERS)
def test_output_is_read(lake, spark, suffix, reader):
    table = READERS[suffix, reader](lake / suffix, spark).astype({"id": int, "y": float}).sort_values("id")
    ids, times, prices, inputs, days = map(list, zip(*ROWS, strict=True))
    assert list(table.id) == ids
    assert list(table.id[table.error.notna()]) == list(table.id[table.y.isna()]) == BAD
    assert all('x is "negative",' in error for error in table.error.dropna())
    assert list(table.y.dropna()) == [2 * x for x in inputs if x > 0]
    assert list(pd.to_datetime(table.seen, utc=True)) == times
    assert [Decimal(str(price)) for price in table.price] == prices
    if suffix == "parquet":
        assert (table.seen.dtype.kind, type(table.price.iloc[0])) == ("M", Decimal)
    if suffix == "parquet" or reader in ("duckdb", "spark"):  # the others have no Hive keys for text
        assert list(table.day) == days


def test_kept_columns_have_their_types_in_spark(lake, spark):
    """Its default for timestamps, INT96, has no time zone in the file. They come back as UTC."""
    source, output = (
        spark.read.parquet(f"{lake}/{name}").select("id", "seen", "price", "day") for name in ("in", "parquet")
    )
    assert dict(output.dtypes) == dict(source.dtypes) | {"seen": "timestamp_ntz"}
