"""How models share real clusters.

    python -m bench hosting sharing [ROW ...]

shared    the spread of the rates of two models on four workers; one costs five times the other
apart     the same over every minute, where a worker has memory for only one of them
alone     `apart` on one worker
uneven    `apart` on two workers, with a thirtyfold cost and loads that sleep for 0.1 and 0.8 s
second    from `deploy` to the first answer of a model while another keeps four workers busy
many      100 small models asked one after another, on three nodes with room for 20 in all
crowded   five models that are asked without a pause, on one node with room for one

`shared` has 15 windows of 10 s. Models that take turns are watched for 90 s, and the worst minute
is that of all minutes that begin at a quarter second.
"""

from __future__ import annotations

import random
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import idunno
from bench.support.job_clusters import WIDTH, cluster_of, ones, run, save_layers

MINUTES_S = 90
"""For how long models that take turns are watched."""
MODELS, ROOM = 100, 20
MODEL_MB = 36
"""What a worker counts for a process with one of the small models."""


def ask(cluster: idunno.Cluster, number: int) -> float:
    """Ask a model a single row, and return how long the answer took."""
    began = time.monotonic()
    [output] = cluster.predict(f"m{number}", ones(1)).outputs
    assert output == [WIDTH, number], output
    return time.monotonic() - began


def start_layers(cluster: idunno.Cluster, directory: Path) -> None:
    for name, layers in (("cheap", 4), ("dear", 20)):
        cluster.deploy(name, save_layers(directory.parent / f"{name}.onnx", layers))
    for name in ("cheap", "dear"):
        cluster.infer(name, ones(500_000))


def shared(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        start_layers(cluster, directory)
        time.sleep(13)  # one window, and the time to load
        spreads, idle = [], 0
        for _ in range(15):
            rates = cluster.rates()
            spreads.append(rates.spread)
            idle += sum(row.role == "worker" and row.task is None for row in cluster.assignments())
            time.sleep(1)
        print(
            f"spread of {len(spreads)} windows: median {statistics.median(spreads):.1%}, worst {max(spreads):.1%}; "
            f"{sum(row.rate for row in rates.models):,.0f} queries/s; a worker was seen idle {idle} times"
        )


def watch_turns(cluster: idunno.Cluster) -> None:
    """Print the worst spread of the rows done in any minute, and what `rates` reported."""
    deadline_s = time.monotonic() + 60
    while not all(row.queries_done for row in cluster.rates().models):
        assert time.monotonic() < deadline_s, "a model got no turn"
        time.sleep(0.25)
    began_s, samples = time.monotonic(), []
    for quarter in range(4 * MINUTES_S + 1):
        time.sleep(max(0.0, began_s + quarter / 4 - time.monotonic()))
        samples.append(cluster.rates())
    assert all(row.waiting for row in samples[-1].models), "a job has ended"

    def done(window_s: int) -> list[list[int]]:
        pairs = zip(samples, samples[4 * window_s :], strict=False)
        return [[b.queries_done - a.queries_done for a, b in zip(x.models, y.models, strict=True)] for x, y in pairs]

    minute, ten_s = ([1 - min(rows) / max(1, *rows) for rows in done(window_s)] for window_s in (60, 10))
    [total] = done(MINUTES_S)
    print(
        f"worst minute {max(minute):.1%}, by `rates` {max(one.spread for one in samples[4 * 60 :]):.1%}; "
        f"median of 10 s {statistics.median(ten_s):.1%}; {' and '.join(f'{n / MINUTES_S:,.0f}' for n in total)} queries/s"
    )
    print(f"explain cheap: {cluster.explain('cheap').waits_for}")


def apart(port: int, nodes: int = 5) -> None:
    with cluster_of(nodes, port, "100 MB") as (cluster, directory):
        start_layers(cluster, directory)
        watch_turns(cluster)


def alone(port: int) -> None:
    apart(port, nodes=1)


def uneven(port: int) -> None:
    with cluster_of(2, port, "50 MB") as (cluster, directory):
        for name, row_s, load_s in (("cheap", 0.0005, 0.8), ("dear", 0.015, 0.1)):
            (path := directory.parent / f"{name}.py").write_text(
                f"import time\ntime.sleep({load_s})\n"
                f"def predict(batch):\n    time.sleep({row_s} * len(batch))\n    return [0] * len(batch)\n"
            )
            cluster.deploy(name, path)
        for name in ("cheap", "dear"):
            cluster.infer(name, ones(500_000))
        watch_turns(cluster)


def second(port: int) -> None:
    with cluster_of(5, port) as (cluster, directory):
        cluster.deploy("slow", save_layers(directory.parent / "slow.onnx", 20))
        job = cluster.infer("slow", ones(500_000))
        for number in range(4):
            path = save_layers(directory.parent / f"m{number}.onnx", 0, number)
            time.sleep(4)  # the workers start the process for the next model
            began = time.monotonic()
            cluster.deploy(f"m{number}", path)
            deployed_s = time.monotonic() - began
            asked_s = ask(cluster, number)
            [row] = cluster.infer(f"m{number}", ones(1)).results()
            job_s = time.monotonic() - began - deployed_s - asked_s
            assert (row["output"], job.info().state) == ([WIDTH, number], "running")
            print(f"deployed in {deployed_s:.2f} s, answered {asked_s:.2f} s later; then a job took {job_s:.2f} s")


def many(port: int) -> None:
    with cluster_of(3, port, f"{ROOM * MODEL_MB // 3} MB") as (cluster, directory):
        began = time.monotonic()
        for number in range(MODELS):
            cluster.deploy(f"m{number}", save_layers(directory.parent / f"m{number}.onnx", 0, number))
        print(f"{MODELS} models deployed in {time.monotonic() - began:.0f} s")
        cold = []
        for number in random.Random(7).sample(range(MODELS), MODELS):
            is_loaded = any(f"m{number}" in row.loaded for row in cluster.assignments())
            took_s = ask(cluster, number)
            cold += [] if is_loaded else [took_s]
        loaded = sum(len(row.loaded) for row in cluster.assignments())
        print(
            f"all answered; the {len(cold)} that were not loaded: p50 {statistics.median(cold):.2f} s, p90 "
            f"{statistics.quantiles(cold, n=10)[-1]:.2f} s, longest {max(cold):.2f} s; {loaded} were loaded in the end"
        )


def crowded(port: int) -> None:
    with cluster_of(1, port, "50 MB") as (cluster, directory):
        for number in range(5):
            path = directory.parent / f"m{number}.py"
            path.write_text(
                f"import time\ntime.sleep(0.3)\ndef predict(batch):\n    return [[{WIDTH}, {number}]] * len(batch)\n"
            )
            cluster.deploy(f"m{number}", path)
        end_s = time.monotonic() + 25

        def waits(number: int) -> list[float]:
            with idunno.connect(str(directory), timeout_s=120.0) as own:
                return [ask(own, number) for _ in iter(lambda: time.monotonic() < end_s, False)]

        with ThreadPoolExecutor(5) as threads:
            for number, took in enumerate(threads.map(waits, range(5))):
                print(f"m{number}: {len(took)} answers, the longest wait {max(took):.1f} s")


if __name__ == "__main__":
    run(__doc__, [shared, apart, alone, uneven, second, many, crowded])
