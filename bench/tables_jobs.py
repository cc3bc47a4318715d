"""Scoring a table from file to file: a job on one node, beside the user's own script.

    python bench/tables_jobs.py [--rows N] [--runs N] [--models xgb rf lr] [--formats csv parquet]

Each run has a new input, and times idunno, the pandas script and the pyarrow script in turn. The
client is connected and the model deployed; the scripts have their imports done and the model
loaded. idunno's output is compared with the pandas script's. Times are medians.
"""

from __future__ import annotations

import argparse
import functools
import multiprocessing
import os
import statistics
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

from job_clusters import cluster_of

FORMATS = ("csv", "parquet")


# -- in a process of their own, so that the client's memory is its own -----------------------------


def make_models(folder: Path) -> dict[str, str]:
    import tables_data

    tables_data.make(folder, 0)
    return tables_data.MODELS


@functools.cache
def _table(rows: int) -> Any:
    import pyarrow
    import tables_data

    return pyarrow.Table.from_pandas(tables_data.table(rows))


def write_input(path: Path, rows: int, run: int) -> None:
    """The rows start elsewhere in each run, so that no block is stored or cached already."""
    import pyarrow.csv
    import pyarrow.parquet

    table = pyarrow.concat_tables([_table(rows).slice(run + 1), _table(rows).slice(0, run + 1)])
    if path.suffix == ".csv":
        pyarrow.csv.write_csv(table, path, pyarrow.csv.WriteOptions(quoting_style="none"))
    else:
        pyarrow.parquet.write_table(table, path)
    os.sync()


@functools.cache
def _model(path: Path) -> Any:
    import tables_data

    return tables_data.load(path)


def with_pandas(model_path: Path, source: Path, target: Path) -> float:
    import pandas as pd

    model, began_s = _model(model_path), time.perf_counter()
    frame = pd.read_csv(source) if source.suffix == ".csv" else pd.read_parquet(source)
    found = model.predict_proba(frame[list(model.feature_names_in_)])
    scored = pd.DataFrame({"id": frame["id"], "label": found.argmax(1), "p0": found[:, 0], "p1": found[:, 1]})
    (scored.to_csv if target.suffix == ".csv" else scored.to_parquet)(target, index=False)
    return time.perf_counter() - began_s


def with_pyarrow(model_path: Path, source: Path, target: Path) -> float:
    """What an expert would write: the limit."""
    import copy

    import numpy as np
    import pyarrow.csv
    import pyarrow.parquet

    model = copy.copy(_model(model_path))
    model.n_jobs, names, began_s = os.cpu_count(), list(model.feature_names_in_), time.perf_counter()
    table = pyarrow.csv.read_csv(source) if source.suffix == ".csv" else pyarrow.parquet.read_table(source)
    if hasattr(model, "get_booster"):
        matrix = np.column_stack([table[name].to_numpy() for name in names]).astype(np.float32)
        positive = model.get_booster().inplace_predict(matrix, validate_features=False)
        found = np.column_stack([1 - positive, positive])
    else:
        found = model.predict_proba(table.select(names).to_pandas())
    scored = pyarrow.table({"id": table["id"], "label": found.argmax(1), "p0": found[:, 0], "p1": found[:, 1]})
    (pyarrow.csv.write_csv if target.suffix == ".csv" else pyarrow.parquet.write_table)(scored, target)
    return time.perf_counter() - began_s


def check(ours: Path, theirs: Path) -> None:
    import numpy as np
    import pyarrow.csv
    import pyarrow.parquet

    one, other = map(pyarrow.csv.read_csv if ours.suffix == ".csv" else pyarrow.parquet.read_table, (ours, theirs))
    assert one["id"].cast("string").equals(other["id"].cast("string"))
    assert one["label"].cast("int64").equals(other["label"])
    np.testing.assert_allclose(one["probability_1"].to_numpy(), other["p1"].to_numpy(), rtol=2e-6)


# -- the measurement -------------------------------------------------------------------------------


def peak_megabytes(directory: Path) -> int:
    """The highest peak memory among the client and the cluster's processes."""
    parents, peaks, ours = {}, {}, set()
    for process in Path("/proc").glob("[0-9]*"):
        try:
            status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
            ours |= {process.name} if os.fsencode(directory) in (process / "cmdline").read_bytes() else set()
        except OSError:  # it has just ended
            continue
        parents[process.name], peaks[process.name] = status["PPid"].strip(), int(status.get("VmHWM", "0").split()[0])
    ours |= {pid for pid, parent in parents.items() if parent in ours} | {str(os.getpid())}
    return max(peaks[pid] for pid in ours) // 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--models", nargs="+", default=["xgb", "rf", "lr"])
    parser.add_argument("--formats", nargs="+", choices=FORMATS, default=FORMATS)
    parser.add_argument("--port", type=int, default=27_500)
    options = parser.parse_args()
    pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    with pool, cluster_of(1, options.port) as (cluster, directory):
        folder, inputs = directory.parent, 0
        files = pool.submit(make_models, folder).result()
        print("model format   idunno  pandas  pyarrow  idunno/pandas  peak MB")
        for name in options.models:
            cluster.deploy(name, folder / files[name])
            for suffix in options.formats:
                source, ours, theirs = (folder / f"{stem}.{suffix}" for stem in ("input", "ours", "theirs"))
                times: list[tuple[float, ...]] = []
                for rows in (50_000, *[options.rows] * options.runs):  # the first one warms up all three
                    inputs += 1
                    pool.submit(write_input, source, rows, inputs).result()
                    began_s = time.perf_counter()
                    job = cluster.infer(name, source, keep=["id"])
                    job.save(ours)
                    took_s = time.perf_counter() - began_s
                    scripts = (
                        pool.submit(one, folder / files[name], source, theirs) for one in (with_pyarrow, with_pandas)
                    )
                    times.append((took_s, *reversed([script.result() for script in scripts])))
                    job.forget()
                pool.submit(check, ours, theirs).result()
                job_s, pandas_s, pyarrow_s = map(statistics.median, zip(*times[1:], strict=True))
                figures = f"{job_s:6.2f}  {pandas_s:6.2f}  {pyarrow_s:7.2f}  {job_s / pandas_s:13.2f}"
                print(f"{name:5} {suffix:8} {figures}  {peak_megabytes(directory):7}", flush=True)
            cluster.undeploy(name)


if __name__ == "__main__":
    main()
