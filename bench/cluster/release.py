"""Plain requests, chains and jobs, against another release.

    python -m bench cluster release CHECKOUT [--python PROGRAM] [--rounds 6] [--cases WORD ...]
                                             [--port N]

CHECKOUT holds the other release's source. It runs in this environment, or in that of --python. The
models do next to no work, which would hide idunno's. Each side has two single nodes, since equal
processes differ by a few percent, and all take turns. A ratio is our speed over the other's: the
median of the rounds. --cases selects the cases with one of these words. A round takes 45 s. It
needs wrk.

This checkout's client submits the jobs of both sides, so the clients are not compared.
"""

from __future__ import annotations

import argparse
import itertools
import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import fmean, median

import numpy as np
import pandas as pd

import idunno
from bench.support.online_load import DIGITS, PATH, ROOT, HttpCluster, Target
from tests.cluster.harness import CommandFailed

ROWS, TASKS = 1_000_000, 1000
HALF = "import numpy as np\ndef predict(batch: np.ndarray):\n    return batch / 2\n"
BARE_APP = """
async def app(scope, receive, send):
    if scope["type"] == "http":
        await receive()
        headers = [(b"content-type", b"application/json"), (b"content-length", b"14")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": b'{"churn": 0.5}'})
"""

Measure = Callable[[], float]
"""Runs a case once, and returns its requests or rows per second."""


class CheckoutNode(HttpCluster):
    """One node that runs the code of `checkout`, and is set up by its commands."""

    def __init__(self, checkout: Path, python: str, port: int) -> None:
        super().__init__(1, port)
        self._checkout, self._python, self._outputs = checkout, python, itertools.count()

    def run(self, *words: str) -> None:
        variables = self.environment() | {"PYTHONPATH": str(self._checkout)}
        command = [self._python, "-m", "idunno", *words]
        done = subprocess.run(command, cwd=self._checkout, env=variables, capture_output=True, text=True, check=False)
        if done.returncode:
            raise CommandFailed(words, done)

    def up(self) -> None:
        ports = "--port", str(self.port), "--http", str(self.port + 1)
        self.run("up", "--nodes", "1", "--dir", str(self.directory), *ports)
        self.deploy()

    def deploy(self) -> None:
        app, half, table = (self.directory / name for name in ("shop", "half.py", "rows.csv"))
        app.mkdir()
        (app / "main.py").write_text(BARE_APP)
        (app / "requirements.txt").touch()
        half.write_text(HALF)
        self.run("deploy", "digits", str(DIGITS))
        self.run("deploy", "shop", str(app), "--web", "main:app", "--route", "/predict")
        self.run("deploy", "half", str(half))
        self.run("app", "set", "chain", "half", "half")
        for name, rows in (("in/rows.csv", ROWS), ("few.csv", TASKS)):
            pd.DataFrame(np.arange(2 * rows).reshape(-1, 2), columns=["x", "z"]).to_csv(table, index=False)
            self.run("put", str(table), name)

    def cases(self) -> dict[str, Measure]:
        base, node = f"http://{self.address('n1')}", self.pid("n1")
        targets = {
            "a model": Target(base + PATH, node),
            "a chain": Target(f"{base}/models/chain", node, b"[[1, 2]]"),
            "an app": Target(f"{base}/web/shop/predict", node, b'{"tenure": 5}'),
        }
        requests = {
            f"requests to {name}, {connections} at once": partial(request_rate, target, connections)
            for name, target in targets.items()
            for connections in (1, 16)
        }
        return requests | {
            "a job": partial(self.job_rate, "half", "sdfs:in/rows.csv", ROWS),
            "a job of a chain": partial(self.job_rate, "chain", "sdfs:in/rows.csv", ROWS),
            "a job of one-row tasks": partial(self.job_rate, "half", "sdfs:few.csv", TASKS, batch_size=1),
            "a dataset job": lambda: self.job_rate("half", "sdfs:in/", ROWS, output=f"sdfs:{next(self._outputs)}/"),
        }

    def job_rate(self, model: str, source: str, rows: int, **options: object) -> float:
        with idunno.connect(str(self.directory), timeout_s=120.0) as client:
            began = time.monotonic()
            assert client.infer(model, source, **options).wait().done == rows
            return rows / (time.monotonic() - began)


def request_rate(target: Target, connections: int) -> float:
    return target.burst(connections).per_s


def compare(measures: list[Measure], rounds: int) -> str:
    """The cells of a row. Every second measure is the other release's."""
    for measure in measures:
        measure()  # warms up
    ours, theirs = [], []
    for turn in range(rounds):
        rates = {measure: measure() for measure in (measures if turn % 2 else measures[::-1])}
        ours.append(fmean(rates[measure] for measure in measures[0::2]))
        theirs.append(fmean(rates[measure] for measure in measures[1::2]))
    ratios = [here / there for here, there in zip(ours, theirs, strict=True)]
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    return f"{median(ours):,.0f}; {median(theirs):,.0f} | {median(ratios):.2f} | {spread}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--python", type=os.path.abspath, default=sys.executable, metavar="PROGRAM")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--cases", nargs="+", default=[""], metavar="WORD")
    parser.add_argument("--port", type=int, default=27_600, help="the first of eight")
    options = parser.parse_args()
    logging.getLogger("idunno").setLevel(logging.ERROR)  # notes on how inputs were read
    sides = [(ROOT, sys.executable), (options.checkout.resolve(), options.python)]
    for checkout, python in sides:
        if not (checkout / "idunno").is_dir():
            parser.error(f"{checkout} has no folder idunno/")
        subprocess.run([python, "-m", "compileall", "-q", checkout / "idunno"], check=True)
    with ExitStack() as stack:
        nodes = [CheckoutNode(*side, options.port + 2 * at) for at, side in enumerate(sides * 2)]
        cases = [stack.enter_context(node).cases() for node in nodes]
        print("| Case | Per second: ours; the other's | Ratio | Range |\n" + "| --- " * 4 + "|")
        for name in cases[0]:
            if any(word in name for word in options.cases):
                print(f"| {name} | {compare([of_node[name] for of_node in cases], options.rounds)} |", flush=True)


if __name__ == "__main__":
    main()
