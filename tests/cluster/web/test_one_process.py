"""An app without a promise has one process in the cluster, whatever it is asked to do."""

import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

import idunno
from tests.cluster.harness import TOP, Cluster, is_listening, until
from tests.cluster.membership.old_releases import Mixed, old_release

pytestmark = pytest.mark.cluster
ALWAYS_REPLICAS_COMMIT = "d084fe5d0305b8439bd72b9f95eb5ee103095d04"
"""Release 0.5.0, the last that gave every app replicas."""
APP = """
import os, time, fastapi
app, slow_rows = fastapi.FastAPI(), []
print("the app starts", flush=True)

@app.post("/predict")
def predict(row: dict):
    if "seconds" in row:
        slow_rows.append(row)
        time.sleep(row["seconds"])
        slow_rows.pop()
    end = time.thread_time() + 0.01
    while time.thread_time() < end:
        pass
    return os.getpid()

@app.get("/state")
def state():
    return {"process": os.getpid(), "slow_rows": len(slow_rows)}
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3) as made:
        yield made


@pytest.fixture
def client(cluster):
    with idunno.connect(cluster.directory, timeout_s=120) as made:
        yield made


@pytest.fixture
def project(tmp_path):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "main.py").write_text(APP)
    (folder / "Procfile").write_text("web: uvicorn main:app --workers 1\n")
    return folder


def state(address, name):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/web/{name}/state", timeout=60) as response:
        return json.load(response)


def processes(cluster, name):
    """Those that answer at any node."""

    def all_addresses():
        known = [one["http"] for one in cluster.members()]
        # A restarted node may be listed with its former address for a moment.
        return known if all(one and is_listening(int(one.rpartition(":")[2])) for one in known) else None

    addresses = until(all_addresses, "the HTTP addresses of all nodes")
    with ThreadPoolExecutor(8) as pool:
        return set(pool.map(lambda address: state(address, name)["process"], addresses * 20))


def ready(client, name):
    return [worker.node for worker in client.model(name).workers if worker.state == "ready"]


def deploy(client, name, project, **options):
    """Whether the version has one process, its number of workers, and whether deploy warned."""
    told = []
    info = client.deploy(name, project, told=told.append, **options)
    is_warned = any(line.startswith("warning:") and "one process" in line for line in told)
    return info.one_process, len(info.workers), is_warned


@pytest.mark.lengthy
def test_requests_and_all_kinds_of_job_reach_the_same_process(cluster, client, project, tmp_path):
    assert deploy(client, "shop", project, route="/predict") == (True, 1, False)
    assert cluster.json("models", "shop")["one_process"]
    (process,) = processes(cluster, "shop")
    rows = tmp_path / "rows.csv"
    rows.write_text("x\n" + "".join(f"{x}\n" for x in range(200)))
    (tmp_path / "same.py").write_text("def predict(batch: list):\n    return batch\n")
    client.deploy("same", tmp_path / "same.py", workers=1)
    cluster.command("app", "set", "chain", "shop", "same")
    for name in ("shop", "chain"):
        job = client.infer(name, rows, batch_size=10)
        job.wait()
        assert {row["output"] for row in job.results()} == {process}
    for part in "abc":
        client.put(rows, f"rows/{part}.csv")
    assert client.infer("shop", "sdfs:rows/", output="sdfs:scores/").wait().done == 600
    assert processes(cluster, "shop") == {process}
    assert cluster.command("logs", "--model", "shop").count("the app starts") == 1


def test_the_process_outlives_a_cancelled_job(cluster, client, project, tmp_path):
    deploy(client, "slow", project, route="/predict")
    before, address = processes(cluster, "slow"), cluster.members()[0]["http"]
    (tmp_path / "rows.csv").write_text("seconds\n7\n")
    job = client.infer("slow", tmp_path / "rows.csv")
    until(lambda: state(address, "slow")["slow_rows"], "the row's start")
    job.cancel()
    until(lambda: not state(address, "slow")["slow_rows"], "the row's end")
    assert processes(cluster, "slow") == before


def test_versions_and_settings_keep_or_change_the_choice(cluster, client, project, tmp_path):
    assert deploy(client, "till", project) == (True, 1, False)
    assert deploy(client, "till", project, canary=10) == (True, 1, False)
    assert client.promote("till").one_process
    client.configure(idunno.ModelSettings("till", 2, workers=3))
    until(lambda: len(ready(client, "till")) == 3, "replicas")
    assert deploy(client, "till", project) == (False, 3, False)
    assert deploy(client, "till", project, workers=1) == (True, 1, False)
    assert not client.rollback("till").one_process
    client.configure(idunno.ModelSettings("till", 3, workers=1))
    until(lambda: len(ready(client, "till")) == len(processes(cluster, "till")) == 1, "one process")
    assert client.rollback("till", 1).one_process

    client.export(tmp_path / "cluster.toml", models=tmp_path / "models")
    client.undeploy("till")
    client.apply(tmp_path / "cluster.toml")
    assert client.model("till").one_process
    assert not client.apply(tmp_path / "cluster.toml")


def test_it_starts_elsewhere_when_its_node_dies_and_stays_there(cluster, client, project):
    def starts():
        return cluster.command("logs", "--model", "clock").count("the app starts")

    deploy(client, "clock", project)
    (node,) = ready(client, "clock")
    cluster.kill(node)
    until(lambda: ready(client, "clock") not in ([], [node]), "another worker", timeout_s=90)
    cluster.start_node(node)
    until(lambda: all(one["http"] for one in cluster.members()), "the node's return")
    cluster.command("status", "--check", "--wait", "60", where=str(cluster.directory / node))
    until(starts, "its start without a request")
    assert len(processes(cluster, "clock")) == 1
    assert starts() == 1  # the log of the killed node is gone


def test_apps_of_an_earlier_release_keep_their_replicas(project, tmp_path):
    (project / "Procfile").unlink()
    with Mixed(2, old_release(ALWAYS_REPLICAS_COMMIT)) as cluster:
        cluster.old_command("deploy", "stored", str(project))
        cluster.restart_all(TOP)
        with idunno.connect(cluster.directory) as client:
            until(lambda: len(ready(client, "stored")) == 2, "its replicas")
            assert "model stored: its replicas" in client.export()
            assert deploy(client, "stored", project) == (True, 1, False)
