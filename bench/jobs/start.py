"""What the everyday commands cost when they have almost no work: wall time and their own CPU time.

    python -m bench jobs start [--rounds 7] [--against CHECKOUT [--python PROGRAM]] [--port PORT]

One node serves a tiny ONNX model, and each job has ten rows. The figures are medians, after one
round that stores bytecode and loads the model. The first rows are Python with only the libraries
that any such command needs. With `--against`, another checkout's commands take turns with ours.
They run in this environment, or in that of `--python`.
"""

from __future__ import annotations

import argparse
import os
import resource
import shlex
import statistics
import subprocess
import sys
import time
from pathlib import Path

import pyarrow as pa
from pyarrow import csv, parquet

from bench.support.online_load import ROOT, HttpCluster

MODEL = ROOT / "idunno/models/examples/iris.onnx"
COMMANDS = {
    "asyncio, click, msgspec": "-c 'import asyncio, click, msgspec'",
    "these and pyarrow": "-c 'import asyncio, click, msgspec, pyarrow.parquet'",
    "--help": "-m idunno --help",
    "status": "-m idunno status",
    "models": "-m idunno models",
    "infer, CSV": "-m idunno infer iris rows.csv --output {new}.csv",
    "infer, Parquet": "-m idunno infer iris rows.parquet --output {new}.parquet",
    "infer, a dataset": "-m idunno infer iris sdfs:rows/ --output sdfs:{new}/",
    "deploy": "-m idunno deploy {new} {model}",
}


def prepare(cluster: HttpCluster) -> None:
    rows = pa.table({name: [1.5] * 10 for name in "abcd"})
    csv.write_csv(rows, cluster.directory / "rows.csv")
    parquet.write_table(rows, cluster.directory / "rows.parquet")
    cluster.json("deploy", "iris", str(MODEL))
    cluster.json("put", str(cluster.directory / "rows.parquet"), "rows/rows.parquet")


def children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(command: str, checkout: Path, python: str, directory: Path) -> tuple[float, float]:
    """The wall time and the CPU time of one run, in seconds."""
    words = [word.format(new=f"new{os.urandom(4).hex()}", model=MODEL) for word in shlex.split(command)]
    variables = {"PYTHONPATH": str(checkout), "IDUNNO_CLUSTER": str(directory), "OPENBLAS_NUM_THREADS": "1"}
    began_s, before_s = time.monotonic(), children_s()
    done = subprocess.run(
        [python, *words], cwd=directory, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise SystemExit(done.stderr)
    return time.monotonic() - began_s, children_s() - before_s


def summary(runs: tuple[tuple[float, float], ...]) -> str:
    wall_s, cpu_s = map(statistics.median, zip(*runs, strict=True))
    return f"{wall_s * 1000:4.0f} ms, CPU {cpu_s * 1000:4.0f} ms"


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--against", type=Path)
    parser.add_argument("--python", type=os.path.abspath, default=sys.executable)
    parser.add_argument("--port", type=int, default=27_480)
    options = parser.parse_args()
    sides = [(ROOT, sys.executable)] + ([(options.against.resolve(), options.python)] if options.against else [])
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    with HttpCluster(1, options.port) as cluster:
        prepare(cluster)
        for name, command in COMMANDS.items():
            rounds = [[measure(command, *side, cluster.directory) for side in sides] for _ in range(options.rounds + 1)]
            print(f"{name:<24}", "   against ".join(map(summary, zip(*rounds[1:], strict=True))), flush=True)


if __name__ == "__main__":
    main()
