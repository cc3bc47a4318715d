"""The disk space of a node after thirty jobs on a changing table of 50 MB.

    python -m bench jobs disk [table]

`table` is `infer --keep id --output scored.csv`.
The jobs run without a pause on three nodes. The figures are of the largest node's whole directory,
with its cache and logs. It needs pandas and scikit-learn.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import joblib
import numpy as np
import pyarrow as pa
from pyarrow import csv
from sklearn.linear_model import LogisticRegression

from bench.support.job_clusters import cluster_of, run

RUNS, ROWS, FEATURES = 30, 600_000, 10
SWEEP_S = 5


def new_table(seed: int) -> pa.Table:
    numbers = np.random.default_rng(seed).standard_normal((FEATURES, ROWS)).round(4)
    ids = [f"C{row:07}" for row in range(ROWS)]
    return pa.table({"id": ids} | {f"f{at}": column for at, column in enumerate(numbers)})


def mebibytes(node: Path) -> float:
    blocks = 0
    for path in node.rglob("*"):
        with suppress(FileNotFoundError):
            blocks += path.lstat().st_blocks
    return blocks / 2048


def table(port: int) -> None:
    with cluster_of(3, port) as (cluster, directory):
        rows = new_table(RUNS).drop_columns("id")[:20_000].to_pandas()
        model = LogisticRegression().fit(rows, rows["f0"] + rows["f1"] * rows["f2"] > 0)
        joblib.dump(model, directory.parent / "churn.joblib")
        cluster.deploy("churn", directory.parent / "churn.joblib")
        source, nodes, peak = directory.parent / "customers.csv", list(directory.glob("n?")), 0.0
        print(f"before the first run: {max(map(mebibytes, nodes)):.0f} MiB a node")
        for seed in range(RUNS):
            csv.write_csv(new_table(seed), source)
            assert cluster.infer("churn", source, keep="id").wait().succeeded == ROWS
            peak = max(peak, *map(mebibytes, nodes))
        time.sleep(SWEEP_S)
        print(
            f"{RUNS} runs on {source.stat().st_size / 1e6:.0f} MB: {max(map(mebibytes, nodes)):.0f} MiB a node, "
            f"{peak:.0f} MiB right after a run; status counts {cluster.status().stored_bytes['jobs'] / 2**20:.0f} MiB"
        )


if __name__ == "__main__":
    run(__doc__, [table])
