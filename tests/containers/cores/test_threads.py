"""The threads of real containers under load, on a node with all cores."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from tests.cluster.harness import Cluster, free_ports, until
from tests.containers.engine import small_python_image, write_files

# zlib releases the GIL, so its threads compute at once.
SERVER = """
import http.server, json, os, uuid, zlib
from concurrent.futures import ThreadPoolExecutor
ID, DATA = uuid.uuid4().hex, os.urandom(500_000)
pool = ThreadPoolExecutor(int(os.environ.get("OMP_NUM_THREADS", os.cpu_count())))

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        list(pool.map(zlib.compress, [DATA] * 6))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"id": ID, "policy": os.sched_getscheduler(0), **os.environ}).encode())

    def log_message(self, *arguments): pass

http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""
APPS = {
    "stateless": ("", "--route", "/predict"),
    "stateful": ("",),
    "tuned": ("ENV OMP_NUM_THREADS=3 OMP_WAIT_POLICY=active", "--route", "/predict"),
}


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="it needs two cores")
def test_only_a_stateless_app_without_own_variables_is_restarted_and_no_request_fails(tmp_path):
    cluster, address = Cluster(1), f"127.0.0.1:{free_ports(1)}"
    cluster.configure("n1", http=address, cores=2)
    seen, done = {name: {} for name in APPS}, threading.Event()

    def ask(name):
        while not done.is_set():  # this route is not the declared one, so nothing is repeated
            variables = requests.post(f"http://{address}/web/{name}/other", timeout=60).json()
            seen[name][variables["id"]] = variables

    def threads_of(name):
        return cluster.json("models", name)["threads"]["n1"]["threads"]

    with cluster, ThreadPoolExecutor(6) as pool:
        for name, (line, *options) in APPS.items():
            dockerfile = f"FROM {small_python_image()}\n{line}\nCOPY server.py .\nCMD python server.py\n"
            project = write_files(tmp_path / name, {"Dockerfile": dockerfile, "server.py": SERVER})
            cluster.command("deploy", name, str(project), "--container", *options, timeout_s=300)
        clients = [pool.submit(ask, name) for name in [*APPS] * 2]
        try:
            until(lambda: len(seen["stateless"]) > 1, "a new process", timeout_s=120)
            until(lambda: set(threads_of("stateless")) == {1}, "the end of the old one", timeout_s=120)
        finally:
            done.set()
        for client in clients:
            client.result()
        assert threads_of("stateful") == [2]
        assert "OMP_NUM_THREADS" in cluster.command("models", "tuned")
    assert [one["OMP_WAIT_POLICY"] for one in seen["stateful"].values()] == ["passive"]
    assert {one["policy"] for app in seen.values() for one in app.values()} == {os.SCHED_OTHER}
    assert list(seen["stateless"].values())[-1]["OMP_NUM_THREADS"] == "1"
    for one in seen["tuned"].values():
        assert (one["OMP_NUM_THREADS"], one["OMP_WAIT_POLICY"], one.get("GOMP_SPINCOUNT")) == ("3", "active", None)
        assert one["policy"] == os.SCHED_OTHER
