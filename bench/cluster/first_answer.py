"""From nothing to a first answer: `up --nodes 5`, a deploy and one `predict`, as a user types them.

    python -m bench cluster first_answer [--rounds 5] [--against CHECKOUT] [--nodes 5] [--port PORT]

Each round has a new cluster, and the model is the demo's. The figures are medians, after one round
that fills the page cache. With `--against`, another checkout's source takes turns with ours, with
this environment's packages. Both have their bytecode, as an installed wheel has.
"""

from __future__ import annotations

import argparse
import compileall
import os
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path
from statistics import median

from bench.support.online_load import DIGITS, ROOT

STEPS = ("up", "deploy", "predict", "all")


def idunno(checkout: Path, folder: Path, *words: object) -> float:
    """Run a command of `checkout`, and return its seconds."""
    variables = {"PYTHONPATH": str(checkout), "IDUNNO_CLUSTER": str(folder / "cluster"), "IDUNNO_HOME": str(folder)}
    command, began_s = [sys.executable, "-m", "idunno", *map(str, words)], time.monotonic()
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(done.stderr)
    return time.monotonic() - began_s


def one_round(checkout: Path, nodes: int, port: int) -> list[float]:
    """The seconds of each of STEPS."""
    with tempfile.TemporaryDirectory() as name, zipfile.ZipFile(DIGITS.with_suffix(".zip")) as images:
        folder = Path(name)
        image, place = images.extract(images.namelist()[-1], folder), ("--dir", folder / "cluster")
        try:
            seconds = [
                idunno(checkout, folder, "up", *place, "--nodes", nodes, "--port", port, "--http", port + nodes),
                idunno(checkout, folder, "deploy", "digits", DIGITS),
                idunno(checkout, folder, "predict", "digits", image),
            ]
        finally:
            idunno(checkout, folder, "down", *place)
    return [*seconds, sum(seconds)]


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--against", type=Path)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--port", type=int, default=27_700)
    options = parser.parse_args()
    checkouts = [ROOT, options.against.resolve()] if options.against else [ROOT]
    for checkout in checkouts:
        compileall.compile_dir(checkout / "idunno", quiet=1)
    rounds = [[one_round(one, options.nodes, options.port) for one in checkouts] for _ in range(options.rounds + 1)]
    for at, step in enumerate(STEPS):
        pairs = [[seconds[at] for seconds in of_round] for of_round in rounds[1:]]
        line = f"{step:<8} " + " against ".join(f"{median(side):5.2f} s" for side in zip(*pairs, strict=True))
        if options.against:
            ratios = [ours / theirs for ours, theirs in pairs]
            line += f": {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(line)


if __name__ == "__main__":
    main()
