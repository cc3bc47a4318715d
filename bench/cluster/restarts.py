"""How much CPU time a node needs from its start until it answers a request.

    python -m bench cluster restarts [ROW ...]

tasks      after a job of 50,000 tasks
requests   after 49,000 durable requests, which is nearly as many as a cluster keeps
models     with 500, 1,000 and 2,000 small models, stopped cleanly, and until the node is idle again

The cluster has one node, so that no other can answer for it. It is killed once at nine tenths of
the work and once at the end, and then stopped cleanly. The CPU time is that of the node, its
gateway and its model together.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import idunno
from bench.hosting.idle_models import save
from bench.jobs.stored import DIGITS, cpu_s, digits
from bench.support.job_clusters import cluster_of, run
from idunno.node.admin.background import spawn
from idunno.node.directory.identity import running_pid

TASKS, REQUESTS, CLIENTS = 50_000, 49_000, 50
ROW = json.dumps(digits(1).tolist())
READY_S = 120.0


def ask(connection: http.client.HTTPConnection, headers: dict[str, str]) -> int:
    connection.request("POST", "/models/digits", ROW, headers)
    response = connection.getresponse()
    response.read()
    return response.status


def answers(port: int) -> bool:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=READY_S)) as connection:
        try:
            return ask(connection, {}) == 200
        except ConnectionError:
            return False


def wait_until(condition: Callable[[], bool]) -> float:
    """Returns how long it took."""
    began_s = time.monotonic()
    while not condition():
        assert time.monotonic() - began_s < READY_S
        time.sleep(0.05)
    return time.monotonic() - began_s


def restart(directory: Path, port: int, how: signal.Signals, after: str) -> None:
    node = directory / "n1"
    os.kill(running_pid(node), how)
    stop_s = wait_until(lambda: running_pid(node) is None)
    spawn(node)
    ready_s = wait_until(lambda: answers(port))
    print(
        f"{after}, {how.name}: stops in {stop_s:.1f} s, ready in {ready_s:.1f} s and {cpu_s(directory):.1f} CPU s",
        flush=True,
    )


def measure(port: int, count: int, what: str, work: Callable[[Path, range], None]) -> None:
    with cluster_of(1, port) as (cluster, directory):
        cluster.deploy("digits", DIGITS)
        restart(directory, port + 1, signal.SIGKILL, f"0 {what}")
        for part in (range(count * 9 // 10), range(count * 9 // 10, count)):
            work(directory, part)
            restart(directory, port + 1, signal.SIGKILL, f"{part.stop:,} {what}")
        restart(directory, port + 1, signal.SIGTERM, f"{count:,} {what}")


def tasks(port: int) -> None:
    def work(directory: Path, part: range) -> None:
        with idunno.connect(str(directory)) as cluster:
            assert cluster.infer("digits", digits(len(part)), batch_size=1).wait().tasks.success == len(part)

    measure(port, TASKS, "tasks", work)


def requests(port: int) -> None:
    def send(numbers: range) -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port + 1, timeout=READY_S)) as connection:
            for number in numbers:
                assert ask(connection, {"Idempotency-Key": str(number)}) == 200

    def work(directory: Path, part: range) -> None:
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(send, (part[first::CLIENTS] for first in range(CLIENTS))))

    measure(port, REQUESTS, "durable requests", work)


def models(port: int) -> None:
    def is_idle() -> bool:
        before_s = cpu_s(directory)
        time.sleep(2)
        return cpu_s(directory) - before_s < 0.15

    with cluster_of(1, port) as (cluster, directory):
        cluster.deploy("digits", DIGITS)
        for numbers in (range(1, 500), range(500, 1_000), range(1_000, 2_000)):
            for number in numbers:
                cluster.deploy(f"m{number}", save("onnx", number, directory.parent))
            restart(directory, port + 1, signal.SIGTERM, f"{numbers.stop:,} models")
            wait_until(is_idle)
            print(f"  idle after {cpu_s(directory):.1f} CPU s; {cluster.status().models}", flush=True)


if __name__ == "__main__":
    run(__doc__, [tasks, requests, models])
