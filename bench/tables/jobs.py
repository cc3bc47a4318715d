"""Scoring a table from file to file: `idunno infer` on one node, beside a tuned Polars script.

    python -m bench tables jobs [--rows N] [--runs N] [--models xgb rf ...] [--formats csv parquet]
        [--no-install] [--port N]

Both are whole commands, with their imports; the model is deployed before. Each run has a new input,
and times the two in turn. Their outputs are compared. Times are medians. It needs polars, pandas,
scikit-learn, xgboost, lightgbm and catboost in this environment. With --no-install, the models use
these, so no package index is needed.

A job saves the import and the load of the model, and pays for upload, planning and download.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import polars as pl

from bench.support import tables_data
from bench.support.job_clusters import cluster_of

FORMATS = ("parquet", "csv")


def write_input(path: Path, table: pl.DataFrame, run: int) -> None:
    """The rows start elsewhere in each run, so that no block is stored or cached already."""
    table = pl.concat([table[run:], table[:run]])
    (table.write_csv if path.suffix == ".csv" else table.to_pandas().to_parquet)(path)
    os.sync()


def seconds(*command: object) -> float:
    began_s = time.perf_counter()
    subprocess.run(list(map(str, command)), check=True, capture_output=True)
    return time.perf_counter() - began_s


def check(ours: Path, theirs: Path) -> None:
    one, other = map(pl.read_csv if ours.suffix == ".csv" else pl.read_parquet, (ours, theirs))
    assert one["id"].equals(other["id"])
    np.testing.assert_allclose(one[:, -1].to_numpy(), other["p1"].to_numpy(), rtol=2e-6)


def peak_megabytes(directory: Path) -> int:
    """The highest peak memory among the cluster's processes."""
    parents, peaks, ours = {}, {}, set()
    for process in Path("/proc").glob("[0-9]*"):
        try:
            status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
            ours |= {process.name} if os.fsencode(directory) in (process / "cmdline").read_bytes() else set()
        except OSError:  # it has just ended
            continue
        parents[process.name], peaks[process.name] = status["PPid"].strip(), int(status.get("VmHWM", "0").split()[0])
    ours |= {pid for pid, parent in parents.items() if parent in ours}
    return max(peaks[pid] for pid in ours) // 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--models", nargs="+", choices=tables_data.MODELS, default=list(tables_data.MODELS))
    parser.add_argument("--formats", nargs="+", choices=FORMATS, default=FORMATS)
    parser.add_argument("--no-install", action="store_true", help="models use this environment's packages")
    parser.add_argument("--port", type=int, default=27_500)
    options = parser.parse_args()
    table, inputs = pl.from_pandas(tables_data.table(options.rows)), 0
    idunno, script = Path(sys.executable).with_name("idunno"), Path(__file__).parents[1] / "peers/tables_script.py"
    with cluster_of(1, options.port) as (cluster, directory):
        os.environ["IDUNNO_CLUSTER"] = str(directory)
        print("model  format   idunno  Polars  speed ratio  peak MB")
        for name in options.models:
            model = tables_data.make(directory.parent, name)
            if options.no_install:
                model.with_suffix(".requirements.txt").touch()
            cluster.deploy(name, model)
            for suffix in options.formats:
                source, ours, theirs = (directory.parent / f"{stem}.{suffix}" for stem in ("input", "ours", "theirs"))
                times = []
                for _ in range(1 + options.runs):  # the first one warms up both
                    inputs += 1
                    write_input(source, table, inputs)
                    job_s = seconds(idunno, "infer", name, source, "--keep", "id", "--output", ours)
                    times.append((job_s, seconds(sys.executable, script, model, source, theirs)))
                check(ours, theirs)
                job_s, script_s = map(statistics.median, zip(*times[1:], strict=True))
                figures = f"{job_s:6.2f}  {script_s:6.2f}  {script_s / job_s:11.2f}  {peak_megabytes(directory):7}"
                print(f"{name:6} {suffix:8} {figures}", flush=True)
            cluster.undeploy(name)


if __name__ == "__main__":
    main()
