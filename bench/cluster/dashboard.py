"""What the dashboard costs: the time to its first view, and CPU time while a page is open.

    python -m bench cluster dashboard [MODELS=20 [SECONDS=15 [PORT]]]

It also counts the series of /metrics, and times the sampling of a model's rows. It needs Chromium.
"""

from __future__ import annotations

import random
import statistics
import sys
import tempfile
import time
import timeit
import urllib.request
from pathlib import Path

import numpy as np

import idunno
from idunno.features.drift.runner import Sampler
from idunno.inputs.tensors.feeds import Group
from idunno.models.signature import Signature, TensorSpec
from idunno.node.admin.up_and_down import down, up
from idunno.node.directory.identity import running_pid
from idunno.runner.interface.model import CallContext
from idunno.worker.hosting.channels import ProcessChannel
from tests.browser.chromium import Chromium, Page

DIGITS = Path(__file__).parents[2] / "examples" / "digits" / "digits.onnx"
SHOWN_MS = """new Promise(done => {
  const look = () => document.querySelector('main h1') ? done(performance.now()) : setTimeout(look, 5)
  look()
})"""


def cpu_s(pid: int) -> float:
    """Of the process and all that it has started."""
    tasks = list(Path(f"/proc/{pid}/task").iterdir())
    own_s = sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9
    return own_s + sum(cpu_s(int(child)) for task in tasks for child in (task / "children").read_text().split())


def shares(pids: dict[str, int], seconds: float) -> str:
    time.sleep(3)
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    return ", ".join(f"{name} {(cpu_s(pid) - before[name]) / seconds:.2%}" for name, pid in pids.items())


def sampling() -> None:
    signature = Signature("onnx", (TensorSpec("x", "float32", (None, 64), 0),), ())
    context = CallContext(signature, signature.batching)
    outputs = {"label": 3, "probabilities": [0.1] * 10}
    for batch in (1, 1000):
        sampler = Sampler(ProcessChannel().sample, time.time, random.Random(1))
        group = Group(range(batch), {"x": np.zeros((batch, 64), np.float32)}, {})
        took_s = timeit.timeit(lambda: sampler.saw(context, group, lambda _: outputs), number=10**6 // batch)  # noqa: B023
        print(f"the sample of a day's first million rows, in batches of {batch}: {took_s:.3f} us a row")


def main() -> None:
    models = int(sys.argv[1]) if len(sys.argv) > 1 else 20
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else 15.0
    port = int(sys.argv[3]) if len(sys.argv) > 3 else 10_100
    sampling()
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as name, Chromium(Path(name) / "browser") as browser:
        directory = Path(name) / "cluster"
        began = up(directory, 5, port, port + 10)
        asked, other = [member for member in began["members"] if member["role"] == "worker"][:2]
        try:
            with idunno.connect(directory / asked["name"]) as cluster:
                for at in range(models):
                    cluster.deploy(f"m{at}", DIGITS, workers=1)
                link = cluster.dashboard_link().url
            nodes = {"asked node": asked, "another node": other}
            pids = {what: running_pid(directory / member["name"]) or 0 for what, member in nodes.items()}
            pids["browser"], page, times_ms = browser.process.pid, Page(browser), []
            print(f"5 nodes, {models} models; no page: {shares(pids, seconds)}")
            for _ in range(5):
                page.open("about:blank", "body")
                page.open(link, "#app")
                times_ms.append(page.run(SHOWN_MS))
            print(
                f"first view: {times_ms[0]:.0f} ms, later ones {statistics.median(times_ms[1:]):.0f} ms (bound: 1,000)"
            )
            for view in ("now", "models"):
                page.go(view)
                print(f"{view}: {shares(pids, seconds)}")
            page.open("about:blank", "body")
            print(f"closed: {shares(pids, seconds)}")
            scheduler = next(member["http"] for member in began["members"] if member["role"] == "scheduler")
            with urllib.request.urlopen(f"http://{scheduler}/metrics") as answer:
                print(f"{sum(not line.startswith(b'#') for line in answer)} series (bound with 20 models: 800)")
        finally:
            down(directory)


if __name__ == "__main__":
    main()
