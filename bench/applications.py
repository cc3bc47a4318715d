"""What applications promise, on one node, asked over one connection.

    python bench/applications.py

weights   the shares of three variants in 10,000 requests
pipeline  three small models in a row, beside the sum of their times alone
shadow    a model beside a shadow that needs 50 ms and answers otherwise, and beside none
bound     a bound of 20 ms, where every tenth request needs 50 ms
"""

from __future__ import annotations

import json
import socket
import statistics
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))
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


class Client:
    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self._socket = socket.create_connection((host, int(port)))

    def ask(self, name: str, row: list[float]) -> tuple[float, dict]:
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


def main() -> None:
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
