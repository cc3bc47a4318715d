"""A web app under load, through a rollout, a stopped node and a killed leader."""

import http.client
import json
import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.harness import Cluster, until

pytestmark = pytest.mark.cluster
APP = """
import asyncio, os, fastapi
app = fastapi.FastAPI()

@app.post("/predict")
@app.post("/insert")
async def predict(row: dict):
    await asyncio.sleep(row["seconds"])
    return {"version": os.environ["VERSION"], "process": os.getpid()}
"""


def test_planned_changes_fail_no_request_and_a_kill_none_of_the_declared_route(tmp_path):
    (tmp_path / "main.py").write_text(APP)
    (tmp_path / "model.toml").write_text("processes = 1")
    seen, failures, over = Counter(), [], threading.Event()

    def call(address, path, seconds):
        connection = http.client.HTTPConnection(address.removeprefix("http://"), timeout=60)
        while not over.is_set():
            body = json.dumps({"seconds": seconds})
            connection.request("POST", f"/web/app{path}", body, {"content-type": "application/json"})
            if (response := connection.getresponse()).status == 200:
                seen[tuple(json.load(response).values())] += 1
            else:
                failures.append((path, response.status, response.read()))
        connection.close()

    def await_processes(count, version):
        seen.clear()
        until(
            lambda: sum(key[0] == version and n > 20 for key, n in seen.copy().items()) == count,
            "responses",
            timeout_s=60,
        )

    with Cluster(3) as cluster, ThreadPoolExecutor(12) as pool:
        deploy = "deploy", "app", str(tmp_path), "--route", "/predict", "--env"
        cluster.command(*deploy, "VERSION=1")
        leader = cluster.scheduler()
        front, other = (one for one in cluster.members() if one["name"] != leader)
        callers = [
            pool.submit(call, front["http"], path, seconds)
            for path in ("/predict", "/insert")
            for seconds in (0.03, 0.06, 0.3) * 2
        ]
        try:
            await_processes(3, "1")
            cluster.command(*deploy, "VERSION=2")
            await_processes(3, "2")
            os.kill(cluster.pid(other["name"]), signal.SIGTERM)
            until(lambda: other["name"] not in cluster.living(), "its end")
            cluster.start_node(other["name"])
            await_processes(3, "2")
            assert not failures
            cluster.kill(leader)
            await_processes(2, "2")
        finally:
            over.set()
        for caller in callers:
            caller.result()
    assert {one[:2] for one in failures} <= {("/insert", 502)}
    assert len(failures) <= 6, "only those in flight"
