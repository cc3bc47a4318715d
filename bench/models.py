"""How models share real clusters.

    python bench/models.py [ROW ...]

shared    the spread of the rates of two models on four workers; one costs five times the other
apart     the same where a worker has memory for only one of them
second    from `deploy` to the first answer of a model while another keeps four workers busy
many      100 small models asked one after another, on three nodes with room for 20 in all
crowded   five models that are asked without a pause, on one node with room for one
"""

from __future__ import annotations

import random
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from job_clusters import WIDTH, cluster_of, ones, run, save_layers

import idunno

MODELS, ROOM = 100, 20
MODEL_MB = 36
"""What a worker counts for a process with one of the small models."""


def ask(cluster: idunno.Cluster, number: int) -> float:
    """Ask a model a single row, and return how long the answer took."""
    began = time.monotonic()
    [output] = cluster.predict(f"m{number}", ones(1)).outputs
    assert output == [WIDTH, number], output
    return time.monotonic() - began


def shared(port: int, model_memory: str = "") -> None:
    with cluster_of(5, port, model_memory) as (cluster, directory):
        for name, layers in (("cheap", 4), ("dear", 20)):
            cluster.deploy(name, save_layers(directory.parent / f"{name}.onnx", layers))
        for name in ("cheap", "dear"):
            cluster.infer(name, ones(500_000))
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
        print(f"explain cheap: {cluster.explain('cheap').waits_for}")


def apart(port: int) -> None:
    shared(port, "100 MB")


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
    run(__doc__, [shared, apart, second, many, crowded])
