"""Neural apps in containers, alone and in pairs, against the same image under `podman run`.

    python -m bench neural apps [--libraries NAME...] [--sizes SIZE...] [--rounds 3] [--jobs]

Each app gets twice as many connections as there are cores. An app with state has one process, and
is compared with one lone container with the library's defaults. Stateless apps first get load until
their threads have settled. Their peer is the faster of that container, and of a single-threaded
one for each core. `--jobs` also compares the query rates of two jobs. It needs what
`scripts/test --containers` installs, and 15 GB of disk.
"""

from __future__ import annotations

import argparse
import itertools
import json
import statistics
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import numpy as np

from bench.apps.containers import own_engine
from bench.apps.hosting import CORES
from bench.peers.neural_apps import LIBRARIES, SIZES, App, app_of
from bench.support.online_load import HttpCluster
from tests.cluster.harness import is_listening, until
from tests.containers.engine import Engine, write_files

CONNECTIONS = 2 * CORES
BURST_S = 1.5
SETTLE_S = 60
JOB_S = 20
_NUMBERS = itertools.count(1)
HEADERS = {"Content-Type": "application/json"}


def ask(url: str, body: bytes) -> bytes:
    request = urllib.request.Request(url, body, HEADERS)
    with urllib.request.urlopen(request, timeout=60) as response:
        return response.read()


def rate(urls: list[str], body: bytes, seconds: float = BURST_S) -> float:
    """The responses a second, with one client for each item of `urls`. Open requests finish and
    count: wrk would leave them to slow down the next burst."""
    began_s = time.monotonic()

    def client(url: str) -> int:
        count, parts = 0, urlsplit(url)
        with closing(HTTPConnection(parts.netloc, timeout=60)) as connection:
            while time.monotonic() < began_s + seconds:
                connection.request("POST", parts.path, body, HEADERS)
                response = connection.getresponse()
                content = response.read()
                assert response.status == 200, content
                count += 1
        return count

    with ThreadPoolExecutor(len(urls)) as pool:
        return sum(pool.map(client, urls)) / (time.monotonic() - began_s)


class Case:
    """One image, on a node and under Podman."""

    def __init__(self, cluster: HttpCluster, engine: Engine, app: App, rounds: int) -> None:
        self._cluster, self._engine, self._app, self._rounds = cluster, engine, app, rounds
        self._project = write_files(engine.folder / "project", app.files)
        engine.podman("build", "--pull-never", "--tag", "bench", self._project)
        ports = range(cluster.port + 2, cluster.port + 3 + CORES)
        self._default = self._run(ports[0])
        self._single_threaded = [self._run(port, f"--env={app.threads_variable}=1") for port in ports[1:]]
        until(lambda: all(map(is_listening, ports)), "the peers", timeout_s=120)

    def deploy_pair(self, *options: str) -> list[str]:
        """Two deployments. Earlier ones go only afterwards, so that the node keeps their layers."""
        earlier = [row["model"] for row in self._cluster.json("models")]
        names = [f"app{next(_NUMBERS)}" for _ in range(2)]
        for name in names:
            self._cluster.command("deploy", name, "image:localhost/bench", *options, timeout_s=900)
        for name in earlier:
            self._cluster.command("undeploy", name, "--yes")
        return names

    def compare(self, title: str, names: list[str], *, is_tuned: bool) -> None:
        ours = [self._url(name) for name in names] * CONNECTIONS
        sides = [ours, [self._default] * CONNECTIONS]
        if is_tuned:
            sides.append(self._single_threaded * (len(ours) // CORES))
        for name in names:
            self._check_response(name)
        rounds = [[rate(urls, self._app.body) for urls in sides] for _ in range(self._rounds)]
        here, *peers = map(statistics.median, zip(*rounds, strict=True))
        rates = " / ".join(f"{one:.1f}" for one in peers)
        threads = ", ".join(str(self._threads(name)) for name in names)
        print(f"| {title} | {here:.1f} | {rates} | {here / max(peers):.2f} | {threads} |", flush=True)

    def settle(self, names: list[str]) -> None:
        rate(self._single_threaded, self._app.body, 0.1)  # their first requests are slow
        until_s = time.monotonic() + SETTLE_S
        urls, seen = [self._url(name) for name in names] * CONNECTIONS, []
        with ThreadPoolExecutor(1) as pool:  # the load must not pause for a command
            while time.monotonic() < until_s and not (len(seen) >= CORES and set(seen) == {1}):
                burst = pool.submit(rate, urls, self._app.body, 3 * BURST_S)
                seen = [threads for name in names for threads in self._threads(name)]
                burst.result()

    def run_jobs(self, title: str, names: list[str]) -> None:
        rows = Path(self._engine.folder, "rows.jsonl")
        rows.write_bytes((self._app.body + b"\n") * 50_000)
        jobs = [self._cluster.command("infer", name, str(rows), "--no-wait").strip() for name in names]
        until(lambda: all(map(self._rows_done().get, names)), "the first tasks", timeout_s=120)
        time.sleep(JOB_S)  # a job starts further processes
        before, began_s = self._rows_done(), time.monotonic()
        time.sleep(JOB_S)
        after, took_s = self._rows_done(), time.monotonic() - began_s
        slow, fast = sorted((after[name] - before[name]) / took_s for name in names)
        print(f"| {title} | {slow:.1f} and {fast:.1f} | | spread {1 - slow / fast:.0%} | |", flush=True)
        for job in jobs:
            self._cluster.command("cancel", job)

    def _run(self, port: int, *options: str) -> str:
        self._engine.podman("run", "--detach", f"--env=PORT={port}", *options, "localhost/bench")
        return f"http://127.0.0.1:{port}{self._app.route}"

    def _url(self, name: str) -> str:
        return f"http://{self._cluster.address('n1')}/web/{name}{self._app.route}"

    def _threads(self, name: str) -> list[int]:
        return self._cluster.json("models", name)["threads"]["n1"]["threads"]

    def _rows_done(self) -> dict[str, int]:
        return {row["model"]: row["queries_done"] for row in self._cluster.json("rates")["models"]}

    def _check_response(self, name: str) -> None:
        ours, theirs = (json.loads(ask(url, self._app.body)) for url in (self._url(name), self._default))
        if isinstance(ours, list):
            np.testing.assert_allclose(ours, theirs, atol=1e-4)
        else:
            assert ours["content"] == theirs["content"], (ours["content"], theirs["content"])


def measure(case: Case, title: str, route: str, *, with_jobs: bool) -> None:
    names = case.deploy_pair()
    case.compare(f"{title} | one with state", names[:1], is_tuned=False)
    case.compare(f"{title} | two with state", names, is_tuned=False)
    names = case.deploy_pair("--route", route)
    for count, word in enumerate(("one", "two"), 1):
        case.settle(names[:count])
        case.compare(f"{title} | {word} stateless", names[:count], is_tuned=True)
    if with_jobs:
        case.run_jobs(f"{title} | two jobs", names)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--libraries", nargs="+", choices=LIBRARIES, default=LIBRARIES)
    parser.add_argument("--sizes", nargs="+", choices=SIZES, default=SIZES)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", action="store_true")
    parser.add_argument("--port", type=int, default=27_800)
    args = parser.parse_args()
    apps = {f"{library}, {size}": app_of(library, size) for library in args.libraries for size in args.sizes}
    print("| Model | Apps | idunno, a second | Podman: defaults / one thread each | Ratio | Threads of each process |")
    print("| --- " * 6 + "|")
    with own_engine() as engine, HttpCluster(1, args.port) as cluster:
        for title, app in apps.items():
            measure(Case(cluster, engine, app, args.rounds), title, app.route, with_jobs=args.jobs)
            engine.podman("rm", "--all", "--force", "--time", "0")


if __name__ == "__main__":
    main()
