"""Apps that have work and a slow shutdown when their node stops."""

import urllib.request
from concurrent.futures import ThreadPoolExecutor

import idunno
from tests.cluster.harness import Cluster, free_ports, refuses, until

APP = """
import atexit, os, pathlib, time
from flask import Flask

app, data = Flask(__name__), pathlib.Path("data")
os.makedirs(data, exist_ok=True)

def step(name):
    (data / name).touch()
    while not (data / f"{name}.go").exists():
        time.sleep(0.05)
    (data / f"{name}.done").touch()

@app.get("/work")
def work():
    step("work")
    time.sleep(2)  # longer than drain_s
    return "done"

atexit.register(step, "save")
"""


def test_down_stops_all_apps_at_once_with_a_quorum_and_reports_a_kill(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    cluster, port = Cluster(3), free_ports(1)
    cluster.configure(drain_s=1, app_stop_s=12)
    cluster.configure("n1", http=f"127.0.0.1:{port}")
    cluster.configure("n3", labels="disk")

    def files(name):
        return list(cluster.directory.glob(f"n3/volumes/*/files/data/{name}"))

    with cluster, ThreadPoolExecutor() as pool:
        with idunno.connect(str(cluster.directory)) as client:
            for name in ("saves", "hangs"):
                client.set_config(name, volumes=["data"])
                client.deploy(name, tmp_path, require=["disk"])
        request = pool.submit(urllib.request.urlopen, f"http://127.0.0.1:{port}/web/saves/work", timeout=60)
        (work,) = until(lambda: files("work"), "the request")
        down = cluster.start("down", "--dir", str(cluster.directory))
        until(lambda: refuses(f"127.0.0.1:{port}"), "the closing of the port")
        work.with_name("work.go").touch()
        with request.result() as response:
            assert response.read() == b"done"

        until(lambda: len(files("save")) == 2, "both shutdowns")
        assert len(cluster.json("models")) == 2
        work.with_name("save.go").touch()
        until(lambda: files("save.done"), "the save")
        assert cluster.living() == ["n1", "n2", "n3"]

        _, warnings = down.communicate(timeout=60)
        assert "hangs on n3" in warnings
        assert "app_stop_s" in warnings
        assert "saves on" not in warnings
        assert (down.returncode, cluster.living()) == (0, [])
