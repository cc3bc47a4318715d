"""What applications promise, on one node, asked over one connection.

    python -m bench online applications

weights   the shares of three variants in 10,000 requests
pipeline  three small models in a row, beside the sum of their times alone
shadow    a model beside a shadow that needs 50 ms and answers otherwise, and beside none
bound     a bound of 20 ms, where every tenth request needs 50 ms

    python -m bench online applications jobs [ROWS ...]
    python -m bench online applications requests

The CPU time of chains and ensembles of table models, against the sum of their members' alone. It
is that of the node and its processes, in the cheapest of four runs: the first ones start processes.
"""

from __future__ import annotations

import json
import os
import pickle
import re
import socket
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

import idunno
from tests.cluster.harness import Cluster

MODELS = {
    "a": "def predict(batch):\n    return batch * 2",
    "b": "def predict(batch):\n    return batch + 1",
    "c": "def predict(batch):\n    return batch - 3",
    "slow": "import time\ndef predict(batch):\n    time.sleep(0.05 * (batch[:, 0] < 0).any())\n    return batch",
}
APPLICATIONS = {
    "weights": ["a=70,b=29,c=1"],
    "pipeline": ["a", "b", "c"],
    "plain": ["a"],
    "shadowed": ["a,slow=shadow"],
    "bound": ["slow", "--latency-ms", "20", "--default", "0"],
}
ROW, SLOW_ROW = [1.5] * 16, [-1.5] * 16
RATIOS = """import pandas as pd
def predict(batch: pd.DataFrame):
    return batch.div(batch["x0"].abs() + 1, axis=0).astype("{}")
"""
OF_TABLES = (
    "ratios boost",
    "narrow linear",
    "vote:boost,forest,linear",
    "mean:boost,forest,linear",
    "mean:trees,ridge",
)


class Client:
    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self._socket = socket.create_connection((host, int(port)))

    def ask(self, name: str, row: object) -> tuple[float, dict]:
        """Milliseconds, and the answer."""
        body = json.dumps(row)
        request = (
            f"POST /models/{name} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        began = time.perf_counter()
        self._socket.sendall(request)
        answer = self._socket.recv(65_536)  # small answers come whole
        took_ms = 1000 * (time.perf_counter() - began)
        assert answer.startswith(b"HTTP/1.1 200"), answer
        return took_ms, json.loads(answer.partition(b"\r\n\r\n")[2])

    def in_turn(self, names: list[str], row: list[float], rounds: int) -> dict[str, list[tuple[float, dict]]]:
        found: dict[str, list[tuple[float, dict]]] = {name: [] for name in names}
        for _ in range(rounds):
            for name in names:
                found[name] += [self.ask(name, row) for _ in range(100)]
        return found


def times(asked: list[tuple[float, dict]]) -> tuple[float, float]:
    """The median and p99."""
    cuts = statistics.quantiles([took_ms for took_ms, _ in asked], n=100)
    return cuts[49], cuts[98]


def measure(client: Client) -> None:
    client.in_turn(["a", "b", "c", "slow"], ROW, 1)
    shares = Counter(client.ask("weights", ROW)[1]["variants"][0] for _ in range(10_000))
    print(f"weights 70, 29, 1: {sorted(shares.items())}")

    found = client.in_turn(["a", "b", "c", "pipeline"], ROW, 20)
    alone, (median, p99) = [times(found[name]) for name in "abc"], times(found["pipeline"])
    medians, p99s = map(sum, zip(*alone, strict=True))
    print(f"pipeline: median {median:.2f} ms, p99 {p99:.2f}; the three alone: {medians:.2f}, {p99s:.2f}")

    found = client.in_turn(["plain", "shadowed"], SLOW_ROW, 10)
    for name, asked in found.items():
        different = sum(answer["outputs"] != found["plain"][0][1]["outputs"] for _, answer in asked)
        print("{}: median {:.2f} ms, p99 {:.2f}; other answers: {}".format(name, *times(asked), different))

    while client.ask("slow", ROW)[0] > 10:  # until the shadow has caught up
        pass
    asked = [client.ask("bound", ROW if number % 10 else SLOW_ROW) for number in range(1_500)]
    defaults = sum("default" in answer for _, answer in asked)
    worst = max(took_ms for took_ms, _ in asked)
    print(f"bound: p99 {times(asked)[1]:.2f} ms, worst {worst:.2f}; {defaults} defaults in {len(asked)}")


def table(rows: int):
    import numpy as np
    import pandas as pd

    return pd.DataFrame(np.random.default_rng(0).normal(size=(rows, 8))).add_prefix("x")


def deploy_table_models(client: idunno.Cluster, folder: Path) -> None:
    from lightgbm import LGBMClassifier
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.linear_model import LogisticRegression, Ridge
    from xgboost import XGBRegressor

    rows = table(2_000)
    amount = rows.x0 * rows.x1 + rows.x2
    label = (amount > 0).map({True: "yes", False: "no"})
    estimators = {
        "boost": LGBMClassifier(verbose=-1, n_jobs=1).fit(rows, label),
        "forest": RandomForestClassifier(max_depth=8, random_state=0).fit(rows, label),
        "linear": LogisticRegression().fit(rows, label),
        "trees": XGBRegressor(n_jobs=1).fit(rows, amount),
        "ridge": Ridge().fit(rows, amount),
    }
    files = {f"{name}.pkl": pickle.dumps(model) for name, model in estimators.items()}
    files |= {"ratios.py": RATIOS.format("float64").encode(), "narrow.py": RATIOS.format("float32").encode()}
    for name, content in files.items():
        (folder / name).write_bytes(content)
        if name.endswith(".py"):
            (folder / name).with_suffix(".toml").write_text("batch = true\n")
        client.deploy(Path(name).stem, folder / name)
    for number, stages in enumerate(OF_TABLES):
        client.set_application(f"app{number}", stages.split())


def cpu_s(pid: int) -> float:
    """The CPU time of a process and its descendants."""
    total = 0.0
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(OSError):  # it has ended
            total += sum(map(cpu_s, map(int, (thread / "children").read_text().split())))
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return total + sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def against_members(pid: int, what: str, work: Callable[[str], object]) -> None:
    """Print what the work costs for each application, and for its members."""

    def once_s(name: str) -> float:
        before_s = cpu_s(pid)
        work(name)
        return cpu_s(pid) - before_s

    @cache
    def least_s(name: str) -> float:
        return min(once_s(name) for _ in range(4))

    for number, stages in enumerate(OF_TABLES):
        alone_s = sum(map(least_s, re.split("[ ,]", stages.split(":")[-1])))
        took_s = least_s(f"app{number}")
        print(f"{what}, {stages}: {took_s:.2f} s, members {alone_s:.2f} s, ratio {took_s / alone_s:.2f}", flush=True)


def measure_costs(client: idunno.Cluster, pid: int, http: str, folder: Path, sizes: list[int]) -> None:
    """Jobs of these sizes, or without any, requests of one row."""
    for rows in sizes:
        table(rows).to_parquet(folder / "rows.parquet")
        client.put(folder / "rows.parquet", "rows.parquet")
        against_members(
            pid, f"{rows:,} rows", lambda name: client.infer(name, "sdfs:rows.parquet", columnar=True).wait()
        )
    if not sizes:
        ask = partial(Client(http).ask, row=table(1).to_dict("records"))
        against_members(pid, "500 requests", lambda name: [ask(name) for _ in range(500)])


def costs(what: str, *rows: str) -> None:
    sizes = {"jobs": list(map(int, rows)) or [200_000, 1_000_000], "requests": []}[what]
    with tempfile.TemporaryDirectory() as folder, Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        deploy_table_models(client, Path(folder))
        measure_costs(client, cluster.pid("n1"), cluster.members()[0]["http"], Path(folder), sizes)


def main() -> None:
    if sys.argv[1:]:
        costs(*sys.argv[1:])
        return
    with tempfile.TemporaryDirectory() as folder, Cluster(1) as cluster:
        for name, source in MODELS.items():
            (path := Path(folder) / f"{name}.py").write_text(source)
            path.with_suffix(".toml").write_text("batch = true")
            cluster.look("deploy", name, str(path))
        for name, words in APPLICATIONS.items():
            cluster.look("app", "set", name, *words)
        measure(Client(cluster.members()[0]["http"]))
        print(cluster.look("app", "show", "shadowed"))


if __name__ == "__main__":
    main()
