"""Delta Lake tables as input and output."""

from __future__ import annotations

import os
import shutil
import statistics
from collections import defaultdict
from pathlib import Path

import pyarrow as pa
from deltalake import DeltaTable, QueryBuilder, convert_to_deltalake, write_deltalake

from bench.jobs.datasets import inputs
from bench.jobs.datasets.runs import check_rows, infer, lake_cluster, url
from bench.support import tables_data


def table_of(file: Path, folder: Path, count: int) -> Path:
    """A Delta table of hard links to the file."""
    convert_to_deltalake(inputs.copies(file, folder, count))
    return folder


def check_table(output: Path, rows: int) -> None:
    found = QueryBuilder().register("t", DeltaTable(output)).execute("select count(id) as n, count(error) as e from t")
    assert pa.table(found.read_all()).to_pylist() == [{"n": rows, "e": 0}]


def delta(data: Path, lake: Path, rows=inputs.ROWS, runs=5) -> None:
    """The file of `tables` from Delta to Delta, in turn with plain Parquet."""
    file, times = inputs.parquet(data, rows), defaultdict(list)
    sources = {"parquet": inputs.copies(file, lake / "plain", 1), "delta": table_of(file, lake / "table", 1)}
    with lake_cluster(data, lake) as (cluster, directory):
        cluster.deploy("model", inputs.trees(data, "xgb"))
        for _ in range(1 + runs):  # the first starts the processes
            for kind, source in sources.items():
                os.sync()
                words = ("model", url(source), "--keep", "id", "--output", url(lake / "out"), "--format", kind)
                times[kind].append(infer(kind, cluster, directory, *words))
                (check_table if kind == "delta" else check_rows)(lake / "out", rows)
                shutil.rmtree(lake / "out")
    plain_s, delta_s = (statistics.median(times[kind][1:]) for kind in sources)
    print(f"medians: Parquet {plain_s:.2f} s, Delta {delta_s:.2f} s, which is {plain_s / delta_s:.2f} of its speed")


def appended(data: Path, lake: Path, file_rows=inputs.FILE_ROWS, runs=3) -> None:
    """A run after 1 file was appended to a Delta table of 99, against the first. As `changed`."""
    source, output = table_of(inputs.parquet(data, file_rows), lake / "in", 99), lake / "out"
    with lake_cluster(data, lake) as (cluster, directory):
        cluster.deploy("model", inputs.trees(data, "xgb500"))
        words = ("model", url(source), "--keep", "id", "--output", url(output), "--format", "delta")
        first_s = infer("first run", cluster, directory, *words)
        for run in range(runs):
            write_deltalake(source, tables_data.table(file_rows, 1 + run), mode="append")
            os.sync()
            print(f"  {infer('1 file appended', cluster, directory, *words) / first_s:.1%} of the first run")
            report = cluster.report(cluster.jobs()[-1].job)
            assert (report.scored, report.unchanged) == (1, 99 + run), report
        infer("nothing changed", cluster, directory, *words)
    check_table(output, (99 + runs) * file_rows)
