"""What 200 small idle models cost on one node: memory, CPU, and the time of the first request.

    python -m bench hosting idle_models [onnx|sklearn] [models]

No two models have the same files. `sklearn` needs scikit-learn and a package index. A node has one
spare process of each kind, so several first requests in a row or at once wait for more to start.
"""

from __future__ import annotations

import json
import statistics
import sys
import time
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import idunno
from bench.cluster.idle import cpu_s
from bench.support.online_load import ROOT, HttpCluster, family

ROW = b"[5.1, 3.5, 1.4, 0.2]"
PORT = 27_460


def save(kind: str, number: int, folder: Path) -> Path:
    if kind == "onnx":
        # Field 6 of a ModelProto is its doc_string.
        content = (ROOT / "idunno/models/examples/iris.onnx").read_bytes() + b"\x32\x06%06d" % number
        (folder / "iris.onnx").write_bytes(content)
        return folder / "iris.onnx"
    import joblib
    from sklearn.datasets import load_iris
    from sklearn.linear_model import LogisticRegression

    joblib.dump(
        LogisticRegression(C=1 + number, solver="newton-cg").fit(*load_iris(return_X_y=True)), folder / "iris.joblib"
    )
    return folder / "iris.joblib"


def memory(cluster: HttpCluster) -> str:
    processes, kilobytes = list(family(cluster.pid("n1"))), 0
    for pid in processes:
        with suppress(OSError, IndexError):  # it has just ended
            kilobytes += int(Path(f"/proc/{pid}/smaps_rollup").read_text().split("Pss:")[1].split()[0])
    return f"{kilobytes * 1024 / 1e6:.0f} MB in {len(processes)} processes"


def ask_s(cluster: HttpCluster, number: int) -> float:
    url = f"http://{cluster.address('n1')}/models/m{number}"
    began_s = time.monotonic()
    with urllib.request.urlopen(urllib.request.Request(url, ROW, {"Content-Type": "application/json"})) as response:
        assert len(json.load(response)["outputs"]) == 1
    return time.monotonic() - began_s


def show(what: str, times_s: Sequence[float]) -> None:
    print(f"  first request, {what}: median {statistics.median(times_s):.2f} s, worst {max(times_s):.2f} s", flush=True)


def first_requests(cluster: HttpCluster, numbers: range) -> None:
    """To 15 unloaded models."""
    apart = []
    for number in numbers[:5]:
        time.sleep(3)
        apart.append(ask_s(cluster, number))
    show("3 s apart", apart)
    time.sleep(3)
    show("one right after the other", [ask_s(cluster, number) for number in numbers[5:10]])
    time.sleep(3)
    with ThreadPoolExecutor(5) as threads:
        show("five at once", list(threads.map(lambda number: ask_s(cluster, number), numbers[10:15])))


def measure(cluster: HttpCluster, count: int) -> None:
    """Restart the node, which has `count` models."""
    cluster.down()
    cluster.up()
    for _ in range(3):
        time.sleep(5)
        print(f"after a restart: {memory(cluster)}", flush=True)
    first_requests(cluster, range(count - 15, count))
    time.sleep(45)
    print(f"45 s after these: {memory(cluster)}")
    before_s = cpu_s(cluster.pid("n1"))
    time.sleep(20)
    print(f"  {(cpu_s(cluster.pid('n1')) - before_s) / 20:.2%} of a core")


def deploy(cluster: HttpCluster, kind: str, numbers: range) -> None:
    with idunno.connect(str(cluster.directory)) as client:
        for number in numbers:
            client.deploy(f"m{number}", save(kind, number, cluster.directory))
    print(f"right after {numbers.stop} deploys: {memory(cluster)}", flush=True)


def main(kind: str = "onnx", count: str = "200") -> None:
    with HttpCluster(1, PORT) as cluster:
        deploy(cluster, kind, range(int(count)))
        first_requests(cluster, range(int(count)))
        measure(cluster, int(count))


if __name__ == "__main__":
    main(*sys.argv[1:])
