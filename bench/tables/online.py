"""Requests of one JSON row to models of tables, beside the same models behind a tuned FastAPI.

    python -m bench tables online [MODEL ...] [--rounds 3] [--workers 2] [--no-install] [--port N]

xgb, lgb500, cat500, rf, lr
             models of bench/support/tables_data.py, at 1 and 16 connections
library      lr with `accelerate = false`, at 1 connection, as the next two
function     lr with a FunctionTransformer as its first step
python       a model.py that takes a DataFrame, and calls lr

It needs wrk, and fastapi, uvicorn[standard], orjson and the models' libraries in this environment.
Before it is timed, each server's responses are compared with the library's. With --no-install, the
models use this environment's packages, so no package index is needed.

FastAPI has --workers processes, which get equal shares of the connections.

A request to idunno crosses two processes, so one client gains little where the library's call is
cheap. Many clients gain from batching.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pandas as pd
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

from bench.support import tables_data
from bench.support.online_load import ROOT, HttpCluster, Target, Workers, in_turn, median

CONNECTIONS = dict.fromkeys(("xgb", "lgb500", "cat500", "rf", "lr"), (1, 16))
CONNECTIONS |= dict.fromkeys(("library", "function", "python"), (1,))
APP = "bench.peers.tables_fastapi:app"
CHECKED_ROWS = 20
WARM_UP_S = 4
"""A new process records its first 200 rows for the next deploy, and its first 512 for drift."""
MODEL_PY = """
import joblib
import pandas as pd


def load(folder):
    return joblib.load(folder / "weights.joblib")


def predict(model, batch: pd.DataFrame):
    probabilities = model.predict_proba(batch[list(model.feature_names_in_)])
    return {"label": probabilities.argmax(1), "probabilities": probabilities}
"""


def save_model(name: str, made: Path, folder: Path) -> Path:
    """Fill the model's folder from a file that is made in `made`. Returns that file's copy."""
    source = tables_data.make(made, name if name in tables_data.MODELS else "lr")
    folder.mkdir(parents=True)
    weights = Path(shutil.copy(source, folder / f"weights{source.suffix}"))
    if name == "library":
        (folder / "model.toml").write_text("accelerate = false\n")
    elif name == "python":
        (folder / "model.py").write_text(MODEL_PY)
    elif name == "function":
        steps = [step for _, step in joblib.load(source).steps]
        pipeline = make_pipeline(FunctionTransformer(pd.DataFrame.dropna), *steps)
        joblib.dump(pipeline.fit(*tables_data.training_set()), weights)
    return weights


@contextlib.contextmanager
def fastapi(models: Path, port: int) -> Iterator[int]:
    """Yields the id of its process."""
    command = [sys.executable, "-m", "uvicorn", APP, "--port", str(port), "--log-level", "error"]
    with subprocess.Popen(command, cwd=ROOT, env=os.environ | {"MODELS": str(models)}) as process:
        try:
            yield process.pid
        finally:
            process.terminate()


def check(url: str, file: Path, rows: Any) -> None:
    for row, expected in zip(rows.to_dict("records"), tables_data.positive(file, rows), strict=True):
        request = urllib.request.Request(url, json.dumps(row).encode(), {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=30) as response:
            found = json.load(response)
        (output,) = found.get("outputs", [found])
        positive = output["probabilities"][1] if isinstance(output, dict) else output  # a Booster has no labels
        np.testing.assert_allclose(positive, expected, rtol=1e-5, err_msg=url)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="*", metavar="MODEL", help="default: all")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--no-install", action="store_true", help="models use this environment's packages")
    parser.add_argument("--port", type=int, default=18200, help="the first of two, and one for each worker")
    options = parser.parse_args()
    if unknown := set(options.models) - set(CONNECTIONS):
        parser.error(f"no such model: {', '.join(unknown)}")
    rows = tables_data.table(CHECKED_ROWS)
    body = json.dumps(rows.to_dict("records")[0]).encode()
    with HttpCluster(1, options.port) as cluster:
        made, folders = cluster.directory / "made", cluster.directory / "models"
        files = {name: save_model(name, made, folders / name) for name in options.models or CONNECTIONS}
        with contextlib.ExitStack() as stack:
            ports = range(options.port + 2, options.port + 2 + options.workers)
            peers = {f"127.0.0.1:{port}": stack.enter_context(fastapi(folders, port)) for port in ports}
            print("| model | connections | requests/s of idunno, FastAPI | CPU a request, us | ratio |")
            for name, file in files.items():
                if options.no_install:
                    file.with_name("requirements.txt").touch()
                cluster.command("deploy", name, str(file.parent))
                node = Target(f"http://{cluster.address('n1')}/models/{name}", cluster.pid("n1"), body)
                workers = [Target(f"http://{address}/models/{name}", pid, body) for address, pid in peers.items()]
                targets = [node, Workers(workers)]
                for target in targets:
                    check(target.url, file, rows)
                targets[0].burst(1, WARM_UP_S)
                for connections in CONNECTIONS[name]:
                    found = in_turn(targets, connections, options.rounds)
                    ratio = statistics.median(a.per_s / b.per_s for a, b in zip(*found, strict=True))
                    ours, theirs = map(median, found)
                    print(
                        f"| {name} | {connections} | {ours.per_s:,.0f}; {theirs.per_s:,.0f} | "
                        f"{ours.cpu_us:,.0f}; {theirs.cpu_us:,.0f} | {ratio:.2f} |",
                        flush=True,
                    )


if __name__ == "__main__":
    main()
