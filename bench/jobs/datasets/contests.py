"""The whole command `idunno infer` on one node, in turn with the peers of peers.py."""

from __future__ import annotations

import os
import re
import shutil
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

import numpy as np
import pyarrow.compute as pc
import pyarrow.parquet as pq

from bench.jobs.datasets import inputs, peers
from bench.jobs.datasets.runs import infer, lake_cluster, timed, url

CONTENDERS = ("idunno", "polars", "ray", "daft")
ENGINES = inputs.TOP / ".venv-clients/engines/bin/python"
QUIET = {
    "DO_NOT_TRACK": "1",
    "DAFT_ANALYTICS_ENABLED": "0",
    "DAFT_PROGRESS_BAR": "0",
    "SCARF_NO_ANALYTICS": "true",
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # it takes loopback as its address
    "AWS_EC2_METADATA_DISABLED": "true",
    "ORT_DISABLE_TELEMETRY": "1",
}


def run_peer(name: str, python: object, model: Path, source: Path, output: Path) -> dict[str, float]:
    output.mkdir()
    words = ("bench.jobs.datasets.peers", name, model, source, output)
    if name == "polars" and source.is_file():
        words = ("bench.peers.tables_script", model, source, output / "scores.parquet")
    with tempfile.TemporaryDirectory() as home:
        variables = QUIET | {"HOME": home, "PATH": os.environ["PATH"], "PYTHONPATH": str(inputs.TOP)}
        seconds, printed = timed(python, "-m", *words, env=variables)
    times = {name: seconds}
    if match := re.search(r"(?m)^seconds=(.+)", printed):
        times[f"{name} without start-up"] = float(match[1])
    print(", ".join(f"{label}: {value:.2f} s" for label, value in times.items()))
    return times


def contest(data: Path, lake: Path, model: Path, source: Path, check, contenders, runs: int, daft_python: str) -> None:
    if "daft" in contenders and not daft_python:
        raise SystemExit("give --daft-python, or leave daft out of --contenders")
    times, keep = defaultdict(list), ("--keep", "id") if source.is_file() else ()
    with lake_cluster(data, lake) as (cluster, directory):
        cluster.deploy("model", model.parent)
        for run in range(runs):
            for name in contenders:
                output = lake / f"{name}-{run}"  # a new one, so that each run samples and plans
                os.sync()
                if name == "idunno":
                    label = "idunno" if run else "idunno, first run"
                    words = ("model", url(source), *keep, "--output", url(output))
                    times[label].append(infer(label, cluster, directory, *words))
                else:
                    python = daft_python if name == "daft" else ENGINES
                    for label, seconds in run_peer(name, python, model, source, output).items():
                        times[label].append(seconds)
                check(pq.read_table(output))
                shutil.rmtree(output)
    ours = times.get("idunno") or times.get("idunno, first run")
    print(f"\n{'seconds':24}  median     min     max  idunno's speed")
    for label, values in sorted(times.items()):
        median = statistics.median(values)
        ratio = f"{median / statistics.median(ours):6.2f} times" if ours else ""
        print(f"{label:24}{median:8.2f}{min(values):8.2f}{max(values):8.2f}{ratio}")


def tables(data: Path, lake: Path, rows=inputs.ROWS, contenders=CONTENDERS, runs=5, daft_python="") -> None:
    """One Parquet file through a small XGBoost model, against the peers."""
    model, source = inputs.trees(data, "xgb") / "model.ubj", inputs.parquet(data, rows)
    print(f"{rows:,} rows, {source.stat().st_size / 1e6:.0f} MB")
    sample = pq.read_table(source).take(np.arange(0, rows, 101)).sort_by("id")
    expected = peers.score(model, sample.select(peers.NUMBERS).columns)["p1"]

    def check(table) -> None:
        assert len(table) == rows
        table = table.filter(pc.field("id").isin(sample["id"])).sort_by("id")
        (positive,) = (name for name in table.column_names if name.endswith("1"))
        np.testing.assert_allclose(table[positive], expected, rtol=1e-5)

    contest(data, lake, model, source, check, contenders, runs, daft_python)


def images(data: Path, lake: Path, count=inputs.PHOTOS, contenders=CONTENDERS, runs=1, daft_python="") -> None:
    """JPEGs of 500 x 375 pixels through ResNet-18, against the peers."""
    model, source = inputs.resnet(data) / "model.onnx", inputs.jpegs(data, count, inputs.PHOTO_WIDTH)
    files, step = peers.listing(source), count // 50 | 1
    size = sum(len(Path(file).read_bytes()) for file in files)  # this also fills the page cache
    print(f"{count:,} images, {size / 1e6:.0f} MB")
    expected = peers.classify(model, files[::step])

    def check(table) -> None:
        assert len(table) == count
        sample = table.sort_by("file").to_pandas()[::step]
        np.testing.assert_array_equal(sample["label"].astype(int), expected["label"])
        np.testing.assert_allclose(sample["score"], expected["score"], atol=1e-3)

    contest(data, lake, model, source, check, contenders, runs, daft_python)
