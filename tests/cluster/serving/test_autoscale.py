# A real node gives a model the processes that its requests need.
from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.harness import Cluster, until
from tests.cluster.serving.support import post
from tests.support.python_models import write

pytestmark = pytest.mark.cluster

SLOW = """
    import os, time

    def predict(batch: list[dict]):
        time.sleep(0.05 * len(batch))
        return [os.getpid()] * len(batch)
"""


def test_a_model_whose_requests_wait_gets_more_processes_and_its_queries_are_counted(tmp_path):
    write(tmp_path, {"slow.py": SLOW})
    cluster = Cluster(1)
    cluster.configure(cores=2)
    with cluster:
        (address,) = (member["http"] for member in cluster.json("members"))
        cluster.command("deploy", "slow", str(tmp_path / "slow.py"))
        answered_by, enough = [], threading.Event()

        def ask():
            while not enough.is_set():
                answered_by.extend(post(address, "/models/slow", {})["outputs"])

        with ThreadPoolExecutor(4) as threads:
            asking = [threads.submit(ask) for _ in range(4)]
            try:
                until(lambda: len(set(answered_by)) == 2, "answers of a second process", timeout_s=60.0)
            finally:
                enough.set()
        for one in asking:
            one.result()
        until(lambda: cluster.json("rates")["models"][0]["queries_done"] == len(answered_by), "the count of all")
        assert cluster.json("times", "slow")["median"] >= 0.045
        assert "n1 keeps slow v1 loaded, processes: 2: requests wait" in cluster.command("explain", "slow", "--json")
