"""The CPU time that many small files cost. It uses nothing that release 0.5.0 lacks."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import statistics
import sys
from collections import Counter
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
from deltalake import DeltaTable, convert_to_deltalake

from bench.jobs.datasets import inputs, peers
from bench.jobs.datasets.contests import ENGINES, QUIET
from bench.jobs.datasets.runs import IDUNNO, lake_cluster, timed, url
from bench.jobs.datasets.workloads import ENDED
from bench.support import tables_data

WRITERS = {
    "parquet": lambda rows, path: rows.to_parquet(path, index=False),
    "csv": lambda rows, path: rows.to_csv(path, index=False),
    "jsonl": lambda rows, path: rows.to_json(path, orient="records", lines=True),
}
MODELS = {
    "array": ("def predict(batch):\n    return batch[:, 0] * 2\n", 'batch = true\ncolumns = ["f0"]\n'),
    "frame": (
        "import pandas as pd\n\ndef predict(batch: pd.DataFrame):\n    return batch['f0'] * 2\n",
        "batch = true\n",
    ),
}
POLARS = """import sys
import polars as pl

kind, model, source, output = sys.argv[1:]
scan = {"delta": pl.scan_delta, "parquet": pl.scan_parquet, "csv": pl.scan_csv, "jsonl": pl.scan_ndjson}[kind]
rows = scan(source if kind == "delta" else f"{source}/*.{kind}")
if model.endswith(".ubj"):
    import xgboost

    table = rows.select("id", *(f"f{at}" for at in range(20))).collect()
    positive = xgboost.Booster(model_file=model).inplace_predict(table.drop("id").to_numpy(), validate_features=False)
    scored = pl.DataFrame({"id": table["id"], "label": (positive > 0.5).astype(int), "p0": 1 - positive, "p1": positive})
else:
    scored = rows.select("id", output=pl.col("f0") * 2).collect()
scored.write_delta(output) if kind == "delta" else scored.write_parquet(f"{output}/scores.parquet", mkdir=True)
"""


def cluster_seconds(directory: Path) -> Counter:
    """The CPU time of each process of the cluster, with that of its children that have ended."""
    commands, parents, ticks = {}, {}, {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(*ENDED):
            command, fields = (
                (process / "cmdline").read_text(),
                (process / "stat").read_text().rpartition(")")[2].split(),
            )
            commands[process.name], parents[process.name] = command, fields[1]
            ticks[process.name] = sum(map(int, fields[11:15]))
    seconds, found = Counter(), {pid for pid, command in commands.items() if str(directory) in command}
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
    for pid in found:
        role = "transfers" if "locations" in commands[pid] else "runners" if "runner" in commands[pid] else "node"
        seconds[role] += ticks[pid] / os.sysconf("SC_CLK_TCK")
    return seconds


def command_seconds(*command: object, **options) -> tuple[float, float]:
    """The CPU time of a command, and how long it took."""
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    took_s, _ = timed(*command, **options)
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s, took_s


def write_files(table: pd.DataFrame, folder: Path, kind: str, file_rows: int) -> Path:
    folder.mkdir()
    suffix = "parquet" if kind == "delta" else kind
    for first in range(0, len(table), file_rows):
        WRITERS[suffix](table[first : first + file_rows], folder / f"{first // file_rows:06}.{suffix}")
    if kind == "delta":
        convert_to_deltalake(folder)
    return folder


def model_of(data: Path, lake: Path, name: str, table: pd.DataFrame) -> tuple[Path, np.ndarray]:
    """Its file, and the last output that it gives each row."""
    if name == "xgb":
        path = inputs.trees(data, name) / "model.ubj"
        return path, peers.load(path)(table[peers.NUMBERS])
    (folder := lake / name).mkdir()
    for file, text in zip(("model.py", "model.toml"), MODELS[name], strict=True):
        (folder / file).write_text(text)
    return folder / "model.py", 2 * table["f0"].to_numpy()


def check_and_remove(output: Path, kind: str, ids: pd.Series, expected: np.ndarray) -> None:
    scored = pq.read_table(DeltaTable(output).file_uris() if kind == "delta" else output).sort_by("id")
    last = [name for name in scored.column_names if name not in ("model_version", "error")][-1]
    assert scored["id"].to_pylist() == list(ids)
    np.testing.assert_allclose(scored[last], expected, rtol=1e-5)
    shutil.rmtree(output)


def small(
    data: Path,
    lake: Path,
    kinds=("delta", "parquet", "csv", "jsonl"),
    models=("array", "xgb", "frame"),
    files=2_000,
    file_rows=100,
    runs=3,
    polars_python="",
) -> None:
    """CPU seconds for many small files, of the whole cluster and the command, beside Polars.

    `array` and `frame` double a column of a table that has only it and an id. `xgb` reads 20 of 22
    columns. Delta is written as Delta, the others as Parquet.
    The Python for Polars also needs `deltalake` and `xgboost`.
    """
    whole, output = tables_data.table(files * file_rows), lake / "out"
    python = polars_python or (ENGINES if ENGINES.exists() else sys.executable)
    with lake_cluster(data, lake) as (cluster, directory):
        for name in models:
            table = whole if name == "xgb" else whole[["id", "f0"]]
            model, expected = model_of(data, lake, name, table)
            cluster.deploy(name, model.parent)
            for kind in kinds:
                source, ours, theirs = write_files(table, lake / "in", kind, file_rows), [], []
                words = (name, url(source), "--keep", "id", "--output", url(output), "--cluster", directory)
                for run in range(1 + runs):
                    before = cluster_seconds(directory)
                    own_s, took_s = command_seconds(
                        IDUNNO, "infer", *words, "--format", "delta" if kind == "delta" else "parquet"
                    )
                    used = cluster_seconds(directory) + Counter(command=own_s)
                    used.subtract(before)  # the time of a runner that has ended moves to the node
                    check_and_remove(output, kind, table["id"], expected)
                    peer_s, _ = command_seconds(python, "-c", POLARS, kind, model, source, output, env=QUIET)
                    check_and_remove(output, kind, table["id"], expected)
                    shares = ", ".join(f"{role} {seconds:.2f}" for role, seconds in sorted(used.items()))
                    print(f"  {used.total():.2f} s of CPU ({shares}) in {took_s:.2f} s{'' if run else ', first run'}")
                    ours.append(used.total())
                    theirs.append(peer_s)
                ours_s, theirs_s = (statistics.median(seconds[1:] or seconds) for seconds in (ours, theirs))
                print(f"{kind}, {name}: idunno {ours_s:.2f} s of CPU, Polars {theirs_s:.2f} s")
                shutil.rmtree(source)
