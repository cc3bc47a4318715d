"""Random requests to 12 stateless apps on a node with memory for four, among deploys.

Four apps load their weights at their first request, and six sleep when they are idle. Four clients
each choose an app, send it a few requests, and pause. Half of the requests are POSTs, and none is
retried. The seed fixes the choices, but not their timing.

The node runs in a control group, of which `model_memory` is 60 %, as by default. That needs the
right to make a group of version 1. Elsewhere, run the benchmark itself under a limit, as with
`systemd-run --scope -p MemoryMax=1G`. Otherwise the guard has no reason to act.
"""

from __future__ import annotations

import json
import random
import re
import statistics
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby

import idunno
from bench.apps.sleep.limited_node import Sample, kills_by_kernel, memory_group, restart_within, sample_memory
from bench.apps.sleep.sleepers import Outcome, app_folder, ignore, print_failures, request, succeeded
from bench.support.online_load import HttpCluster

APPS = [f"app{number}" for number in range(12)]
LAZY, SLEEPING = APPS[::3], APPS[::2]
CLIENTS = 4
WEIGHTS_MB = 100
MODEL_MEMORY_MB = 660  # a process takes about 50 MB beside its weights
NODE_MB = 1100
PAUSE_S = 1.0
DEPLOY_PAUSE_S = 10.0
APP = """
# {revision}
import functools, time

@functools.cache
def weights():
    return b"w" * {weights_mb} * 10**6

if not {is_lazy}:
    weights()

def respond():
    weights()
    end = time.thread_time() + 0.01
    while time.thread_time() < end:
        pass
    return "{name}"
"""


def deploy(cluster: HttpCluster, client: idunno.Cluster, name: str, revision: int) -> None:
    source = APP.format(name=name, revision=revision, weights_mb=WEIGHTS_MB, is_lazy=name in LAZY)
    client.deploy(name, app_folder(cluster, name, source), web="main:app", workers_max=2, told=ignore)


def send_requests(address: str, chance: random.Random, end_s: float) -> list[Outcome]:
    outcomes = []
    while time.monotonic() < end_s:
        name = chance.choice(APPS)
        for method in chance.choices(["GET", "POST"], k=chance.randint(1, 8)):
            outcome = request(address, f"/web/{name}/", method)
            if outcome.body != name:
                outcome = outcome._replace(failure=f"{method} {name}: {outcome.failure or outcome.body}")
                print(f"{time.strftime('%X', time.gmtime())} UTC, after {outcome.seconds:.1f} s: {outcome.failure}")
            outcomes.append(outcome)
        time.sleep(chance.uniform(0, 2 * PAUSE_S))
    return outcomes


def redeploy(cluster: HttpCluster, client: idunno.Cluster, chance: random.Random, end_s: float) -> bool:
    """Returns whether all deploys have succeeded."""
    times_s, failures = [], 0
    while (began_s := time.monotonic()) < end_s:
        try:
            deploy(cluster, client, chance.choice(APPS), revision=len(times_s) + 1)
        except idunno.IdunnoError as error:
            print(f"a deploy has failed: {error}")
            failures += 1
        times_s.append(time.monotonic() - began_s)
        time.sleep(chance.uniform(0, 2 * DEPLOY_PAUSE_S))
    print(f"failed deploys: {failures} of {len(times_s)}; the longest took {max(times_s):.1f} s")
    return not failures


def count_restarts(address: str) -> int:
    """The processes that have crashed or were killed. These apps never crash by themselves."""
    metrics = succeeded(request(address, "/metrics")).body
    return sum(int(float(count)) for count in re.findall(r"(?m)^\w*model_restarts_total\{.*\} (\S+)", metrics))


def print_log(cluster: HttpCluster) -> None:
    files = (cluster.directory / "n1" / "logs").glob("node.jsonl*")
    records = [json.loads(line) for file in files for line in file.read_text().splitlines()]
    causes = Counter(record["cause"] for record in records if "cause" in record)
    print("stops of processes:", ", ".join(f"{count} {cause}" for cause, count in causes.most_common()))
    for record in records:
        if record["level"] in ("warning", "error"):
            print(f"  the node's log has {record}")


def print_memory(samples: list[Sample]) -> None:
    periods = groupby(samples, key=lambda one: one.apps_mb > MODEL_MEMORY_MB)
    above_s = [sum(one.seconds for one in period) for is_above, period in periods if is_above]
    apps_mb = [one.apps_mb for one in samples]
    print(f"the apps' memory: median {statistics.median(apps_mb):.0f} MB, peak {max(apps_mb):.0f} MB")
    print(f"  above {MODEL_MEMORY_MB} MB: {sum(above_s):.1f} s, at most {max(above_s, default=0):.1f} s at a time")
    print(f"  peak with the node's own processes: {max(one.node_mb for one in samples):.0f} MB")


def print_times(outcomes: list[Outcome]) -> None:
    times_s = [one.seconds for one in outcomes]
    p50, p90, p99 = (statistics.quantiles(times_s, n=100)[at - 1] for at in (50, 90, 99))
    print(f"a request: median {p50:.2f} s, p90 {p90:.2f} s, p99 {p99:.2f} s, at most {max(times_s):.2f} s")


def measure(minutes: float, seed: int, node_mb: int, port: int) -> bool:
    with memory_group(node_mb) as group, HttpCluster(1, port) as cluster:
        print(f"the node's limit: {node_mb} MB" if group else "no control group can be made here: see --help")
        restart_within(cluster, group, MODEL_MEMORY_MB)
        address = cluster.address("n1")
        with idunno.connect(str(cluster.directory)) as client, ThreadPoolExecutor(CLIENTS + 1) as threads:
            for name in SLEEPING:
                cluster.look("config", name, "--sleep-after", "3s")
            for name in APPS:
                deploy(cluster, client, name, revision=0)
            end_s = time.monotonic() + 60 * minutes
            chances = [random.Random(f"{seed} {number}") for number in range(CLIENTS + 1)]
            deploys = threads.submit(redeploy, cluster, client, chances.pop(), end_s)
            clients = [threads.submit(send_requests, address, chance, end_s) for chance in chances]
            samples = sample_memory(cluster.pid("n1"), end_s)
        outcomes = [outcome for one in clients for outcome in one.result()]
        print_log(cluster)
        kills, of_kernel = count_restarts(address), kills_by_kernel(group)
    print_memory(samples)
    print_times(outcomes)
    failures = print_failures(outcomes)
    print(f"processes killed: {kills}; by the kernel: {of_kernel} (target: 0)")
    return deploys.result() and not (failures or kills or of_kernel)
