"""What a model loses on another Python than the node's.

    python -m bench hosting pythons [PYTHON ...] [--rounds 9] [--port N]

One node serves a compiled forest and a small model.py on each Python, and all take turns. A ratio
is the speed on that Python over that on the node's: the median of the rounds. Each forest is
trained on its Python, with the same seed. A second deploy is that of a changed model.py which
imports scikit-learn. It needs wrk and a package index. Give the node builds of one maker: those
of pyenv are a fifth slower than those of conda-forge or uv.
"""

from __future__ import annotations

import argparse
import itertools
import logging
import time
from collections.abc import Callable
from functools import partial
from statistics import median

import numpy as np

import idunno
from bench.support.online_load import HttpCluster, Target
from idunno.base.version import NODE_PYTHON

ROWS, COLUMNS = 200_000, 8
TRAIN = """import joblib, numpy, sklearn.ensemble
rows = numpy.random.default_rng(0).random((5000, {columns}))
joblib.dump(sklearn.ensemble.RandomForestRegressor(100, max_depth=10, random_state=0).fit(rows, rows.sum(1)), "{name}.joblib")
"""
CODE = "import numpy as np, sklearn.ensemble\ndef predict(batch: np.ndarray):\n    return batch.sum(axis=1) + {}\n"
_changes = itertools.count()


def cases(node: HttpCluster, client: idunno.Cluster, python: str) -> dict[str, Callable[[], float]]:
    """Each returns a speed, except the last, which returns seconds."""
    folder, forest, code = node.directory / python, f"forest{python[2:]}", f"code{python[2:]}"
    folder.mkdir()
    (folder / "requirements.txt").write_text("scikit-learn\npandas\n")
    (script := node.directory / "train.py").write_text(TRAIN.format(columns=COLUMNS, name=forest))
    client.train(forest, script, requirements=folder / "requirements.txt", python=python)
    assert client.signature(forest).execution.startswith("compiled")

    def deploy_s() -> float:
        (folder / "model.py").write_text(CODE.format(next(_changes)))
        began = time.monotonic()
        client.deploy(code, folder, python=python)
        return time.monotonic() - began

    def requests(model: str, connections: int) -> float:
        body = str([[0.5] * COLUMNS]).encode()
        return Target(f"http://{node.address('n1')}/models/{model}", node.pid("n1"), body).burst(connections).per_s

    def job(model: str) -> float:
        began = time.monotonic()
        assert client.infer(model, "sdfs:rows.csv").wait().done == ROWS
        return ROWS / (time.monotonic() - began)

    deploy_s()
    found = {}
    for name, model in (("forest", forest), ("model.py", code)):
        found |= {f"{name}: requests, {count} at once": partial(requests, model, count) for count in (1, 16)}
        found[f"{name}: a job"] = partial(job, model)
    return found | {"a second deploy, in seconds": deploy_s}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pythons", nargs="*", default=["3.11", "3.15"], metavar="PYTHON")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--port", type=int, default=27_600, help="the first of two")
    options = parser.parse_args()
    logging.getLogger("idunno").setLevel(logging.ERROR)  # notes on how inputs were read
    pythons = [NODE_PYTHON, *options.pythons]
    with HttpCluster(1, options.port) as node, idunno.connect(node.directory, timeout_s=900) as client:
        table, header = node.directory / "rows.csv", ",".join(f"c{at}" for at in range(COLUMNS))
        np.savetxt(table, np.random.default_rng(1).random((ROWS, COLUMNS)), "%.4f", ",", header=header, comments="")
        client.put(table, "rows.csv")
        measures = {python: cases(node, client, python) for python in pythons}
        print(f"| Case | On {NODE_PYTHON} | {' | '.join(options.pythons)} |\n" + "| --- " * (len(pythons) + 1) + "|")
        for name in measures[NODE_PYTHON]:
            turns = (pythons if turn % 2 else pythons[::-1] for turn in range(1 + options.rounds))
            _, *rounds = ({python: measures[python][name]() for python in turn} for turn in turns)  # one warms up
            ratios = (f"{median(one[python] / one[NODE_PYTHON] for one in rounds):.2f}" for python in options.pythons)
            print(f"| {name} | {median(one[NODE_PYTHON] for one in rounds):,.2f} | {' | '.join(ratios)} |", flush=True)


if __name__ == "__main__":
    main()
