"""What tracking costs a request, and how long labels take, on three nodes.

    python -m bench rollouts accuracy requests|labels [--rows 1000000] [--rounds 7] [--port N]

requests   the same model, tracked and not; needs wrk
labels     a million labels by request id and by a job's key

It needs scikit-learn and pandas. Each accuracy is compared with scikit-learn's.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable
from typing import Any

import joblib
import numpy as np
import pandas as pd
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import accuracy_score

import idunno
from bench.support.online_load import HttpCluster, Target, in_turn, median


def timed(what: str, work: Callable[[], Any], client: Any) -> None:
    def stalls() -> int:
        return sum(count for bound, count in client.status().loop_late.items() if float(bound) > 100)

    before, began = stalls(), time.perf_counter()
    work()
    print(f"| {what} | {time.perf_counter() - began:.2f} s | {stalls() - before} |", flush=True)


def requests(cluster: HttpCluster, rounds: int) -> None:
    urls = [f"http://{cluster.address('n1')}/models/{name}" for name in ("plain", "tracked")]
    targets = [Target(url, cluster.pid("n1"), b"[0.1, 0.2, 0.3]") for url in urls]
    in_turn(targets, 1, 2)  # a new process samples its first rows
    print("| connections | requests/s: plain, tracked | CPU of the node's processes, us | ratio |")
    for connections in (1, 64):
        found = in_turn(targets, connections, rounds)
        ratio = statistics.median(b.per_s / a.per_s for a, b in zip(*found, strict=True))
        plain, tracked = map(median, found)
        rates = f"{plain.per_s:,.0f}; {tracked.per_s:,.0f}"
        print(
            f"| {connections} | {rates} | {plain.cpu_us:.1f}; {tracked.cpu_us:.1f} | {ratio:.2f} |",
            flush=True,
        )


def labels(cluster: HttpCluster, client: Any, rows: pd.DataFrame, truth: Any, expected: float) -> None:
    file, keys = cluster.directory / "labels.csv", [f"{row:07}" for row in range(len(rows))]
    ids = client.predict("tracked", rows).row_ids
    client.infer("tracked", rows.assign(id=keys), keep="id").wait()
    print("| what | time | timers of one node that were over 100 ms late |")
    for name, column in (("request", ids), ("id", keys)):
        pd.DataFrame({name: column, "label": truth}).sample(frac=1, random_state=0).to_csv(file, index=False)
        timed(f"{len(rows):,} labels by {name}", lambda: client.feedback("tracked", file), client)
    timed("the first report", lambda: client.accuracy("tracked"), client)
    timed("the next report", lambda: client.accuracy("tracked"), client)
    report = client.accuracy("tracked")
    assert sum(day.correct for day in report.days) / (2 * len(rows)) == expected, report
    wrong = [
        {"request": one, "label": "yes" if label == "no" else "no"} for one, label in zip(ids[:20], truth, strict=False)
    ]
    timed("20 calls with one label", lambda: [client.feedback("tracked", one) for one in wrong], client)
    print(f"{report.stored_bytes / 1e6:.0f} MB are stored")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["requests", "labels"])
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--port", type=int, default=18660, help="the first of six")
    options, rng = parser.parse_args(), np.random.default_rng(0)
    rows = pd.DataFrame(rng.normal(size=(options.rows, 3)), columns=["a", "b", "c"])
    truth = np.where(rows.a + rows.b + rng.normal(size=len(rows)) > 0, "yes", "no")
    model = LogisticRegression().fit(rows[:2_000], truth[:2_000])
    with HttpCluster(3, options.port) as cluster, idunno.connect(cluster.directory) as client:
        joblib.dump(model, file := cluster.directory / "model.joblib")
        client.deploy("tracked", file)
        client.track("tracked", "classification")
        if options.what == "requests":
            client.deploy("plain", file)
            requests(cluster, options.rounds)
        else:
            labels(cluster, client, rows, truth, accuracy_score(truth, model.predict(rows)))


if __name__ == "__main__":
    main()
