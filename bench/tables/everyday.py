"""Seven table models as people write them, on one node, beside a script and FastAPI.

    python -m bench tables everyday [--trained DIR] [--models NAME ...] [--cases CASE ...]
        [--rows N] [--rounds 3] [--seconds 1] [--no-accelerate] [--no-install] [--port N]

job        `idunno infer` of 300,000 rows against with_script.py, both as whole commands;
           without `memory`, also the first job after the deploy, against the script and later jobs
online-1   requests of one row on 1 connection, against with_fastapi.py under uvicorn
online-16  the same on 16 connections
web        with_fastapi.py itself as a web app, on 16 connections
memory     the model's largest process after a job and requests, against `accelerate = false`

The peers run the model as it is, on all cores. The two sides take turns, and their outputs are
compared. Ratios are medians over the rounds: of speed, or of memory. It needs wrk, a package index,
and polars, orjson, fastapi, uvicorn[standard] and the models' libraries in this environment. With
--no-install, the models use these instead of an index. The peers are in bench/peers/everyday.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

import numpy as np
import polars as pl

from bench.apps.hosting import SETTLE_S, Server, own_workers
from bench.support.online_load import HttpCluster, in_turn, median
from bench.tables.jobs import check, seconds, write_input
from bench.tables.online import CHECKED_ROWS, WARM_UP_S

PEERS = Path(__file__).parents[1] / "peers/everyday"
MODELS = ("log-step", "own-step", "target-encoder", "text", "categories", "stack", "function")
CONNECTIONS = {"online-1": 1, "online-16": 16, "web": 16}
CASES = ("job", *CONNECTIONS, "memory")
INPUTS = itertools.count(1)


class Result(NamedTuple):
    case: str
    ours: str
    theirs: str
    ratio: float


class Contest:
    """The measurements of one model."""

    def __init__(self, cluster: HttpCluster, name: str, options: argparse.Namespace) -> None:
        self.cluster, self.name, self.options = cluster, name, options
        self.model = options.trained.resolve() / name
        self.table = pl.read_parquet(options.trained / "rows.parquet")
        self.body = (options.trained / "row.json").read_bytes()
        self.source, self.output = cluster.directory / "input.parquet", cluster.directory / "ours.parquet"
        self.deploy_s = 0.0

    def results(self) -> Iterator[Result]:
        cases, accelerate = set(self.options.cases), self.options.accelerate
        if cases - {"web"}:
            with self.deployed(accelerate) as (name, ours):
                if "memory" in cases:  # first, so that both sides have done the same work
                    memory = self.memory_mb(name, ours)
                if "job" in cases:
                    yield from self.jobs(name)
                if online := sorted(cases & {"online-1", "online-16"}):
                    yield from self.requests(ours, online)
        if "web" in cases:
            with self.deployed(accelerate, web=True) as (_, ours):
                yield from self.requests(ours, ["web"])
        if "memory" in cases:
            with self.deployed(False) as plain:
                for kind, here, there in zip(("peak", "resident"), memory, self.memory_mb(*plain), strict=True):
                    yield Result(f"{kind} memory", f"{here} MB", f"{there} MB", here / there)

    @contextmanager
    def deployed(self, accelerate: bool, web: bool = False) -> Iterator[tuple[str, Server]]:
        name = self.name + "-web" * web + "-plain" * (not accelerate)
        folder = self.cluster.directory / name
        shutil.copytree(self.model, folder / "saved" if web else folder, dirs_exist_ok=True)
        pins = "".join(f"{package}=={version(package)}\n" for package in ("fastapi", "orjson", "uvloop"))
        # The same for all, so that they are installed once.
        (folder / "requirements.txt").write_text((self.model / "requirements.txt").read_text() + pins)
        if self.options.no_install:
            (folder / "requirements.txt").write_text("")
        if not accelerate:
            with (folder / "model.toml").open("a") as settings:
                settings.write("accelerate = false\n")
        for file in ("with_fastapi.py", "scorer.py") if web else ():
            shutil.copy(PEERS / file, folder)
        # --max-workers promises replicas, so that the app may use all cores, as the model does.
        flags = ("--web", "with_fastapi:app", "--env", "MODEL=saved", "--max-workers", "2") if web else ()
        began_s = time.perf_counter()
        self.cluster.command("deploy", name, str(folder), *flags, timeout_s=600)
        self.deploy_s = time.perf_counter() - began_s
        url = f"http://{self.cluster.address('n1')}{f'/web/{name}' if web else ''}/models/{name}"
        yield name, Server(url, self.cluster.pid("n1"), self.body)
        self.cluster.command("undeploy", name, "--yes")

    def job_s(self, name: str) -> float:
        write_input(self.source, self.table, next(INPUTS))
        flags = "--keep", "id", "--output", self.output, "--cluster", self.cluster.directory
        return seconds(Path(sys.executable).with_name("idunno"), "infer", name, self.source, *flags)

    def jobs(self, name: str) -> Iterator[Result]:
        expected = self.output.with_stem("theirs")
        script = sys.executable, PEERS / "with_script.py", self.model, self.source, expected
        times = [(self.job_s(name), seconds(*script)) for _ in range(self.options.rounds)]
        check(self.output, expected)
        ours, theirs = map(statistics.median, zip(*times, strict=True))
        ratio = statistics.median(b / a for a, b in times)
        yield Result("job", f"{ours:.2f} s", f"{theirs:.2f} s", ratio)
        if "memory" in self.options.cases:  # that has run the first job
            return
        first_s = times[0][0]
        first = f"{first_s:.2f} s (deploy: {self.deploy_s:.2f})"
        yield Result("first job", first, f"{theirs:.2f} s", theirs / first_s)
        if len(times) > 1:
            later_s = statistics.median(job_s for job_s, _ in times[1:])
            yield Result("time of first job to later", first, f"{later_s:.2f} s", first_s / later_s)

    def requests(self, ours: Server, cases: list[str]) -> Iterator[Result]:
        os.environ["MODEL"], port = str(self.model), self.options.port + 2
        with own_workers(str(PEERS), "with_fastapi", "app", port, f"/models/{self.name}", self.body) as theirs:
            theirs.burst(16)  # warms up
            for case in cases:
                ours.burst(CONNECTIONS[case], SETTLE_S if case == "web" else WARM_UP_S)
                bursts = in_turn([ours, theirs], CONNECTIONS[case], self.options.rounds, self.options.seconds)
                figures = (f"{burst.per_s:,.0f}/s ({burst.cpu_us:,.0f} µs of CPU)" for burst in map(median, bursts))
                yield Result(case, *figures, statistics.median(a.per_s / b.per_s for a, b in zip(*bursts, strict=True)))
            for row in self.table.drop("id").head(CHECKED_ROWS).to_dicts():
                np.testing.assert_allclose(probability(ours.url, row), probability(theirs.url, row), rtol=2e-6)

    def memory_mb(self, name: str, server: Server) -> tuple[int, ...]:
        """The peak and the resident memory."""
        self.job_s(name)
        server.burst(16)
        processes = self.cluster.processes("n1", "idunno.runner.main")
        lines = [line.split() for one in processes for line in Path(f"/proc/{one}/status").read_text().splitlines()]
        return tuple(max(int(line[1]) for line in lines if line[0] == key) // 1024 for key in ("VmHWM:", "VmRSS:"))


def probability(url: str, row: dict[str, object]) -> float:
    request = urllib.request.Request(url, json.dumps(row).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=30) as response:
        found = json.load(response)
    output = found["p1"] if "p1" in found else found["outputs"][0]
    return output["probabilities"][1] if isinstance(output, dict) else output


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trained", type=Path, metavar="DIR", help="keep the models here, and train them only once")
    parser.add_argument("--models", nargs="+", choices=MODELS, default=MODELS)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=1, help="of each burst of requests")
    parser.add_argument("--no-accelerate", dest="accelerate", action="store_false")
    parser.add_argument("--rows", type=int, default=300_000, help="of the table, unless --trained has one")
    parser.add_argument("--no-install", action="store_true", help="models use this environment's packages")
    parser.add_argument("--port", type=int, default=27_600, help="the first of two, and one more for each core")
    options = parser.parse_args()
    ratios = defaultdict(list)
    with HttpCluster(1, options.port) as cluster:
        options.trained = options.trained or cluster.directory / "trained"
        if not (options.trained / "rows.parquet").exists():
            subprocess.run([sys.executable, PEERS / "make.py", options.trained, str(options.rows)], check=True)
        print("| Model | Case | idunno | Peer | Ratio |\n" + "| --- " * 5 + "|")
        for name in options.models:
            for case, ours, theirs, ratio in Contest(cluster, name, options).results():
                print(f"| {name} | {case} | {ours} | {theirs} | {ratio:.2f} |", flush=True)
                ratios[case].append(ratio)
    for case, found in ratios.items():
        print(f"{case}: median {statistics.median(found):.2f}, from {min(found):.2f} to {max(found):.2f}")


if __name__ == "__main__":
    main()
