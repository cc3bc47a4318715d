"""A container's server behind a real runner, also while it is killed."""

from concurrent.futures import ThreadPoolExecutor

import pandas as pd
import pytest
import requests

import idunno
from tests.cluster.harness import until
from tests.containers.engine import small_python_image, write_files

SERVER = """
import http.server, json, os, time, uuid
ID = uuid.uuid4().hex

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/kill":
            print("asked to die")
            os.kill(os.getpid(), 9)
        if self.path == "/quote":
            time.sleep(0.3)
            return self.send_error(500)
        if self.path == "/hang":
            time.sleep(1000)
        self.reply({"id": ID, "variables": dict(os.environ)})

    def do_POST(self):
        self.reply({"y": 2 * json.loads(self.rfile.read(int(self.headers["Content-Length"])))["x"], "id": ID})

    def reply(self, value):  # only the end of the connection ends it
        self.send_response(200)
        self.end_headers()
        time.sleep(0.005)
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *arguments): pass

http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


@pytest.fixture
def client(cluster):
    with idunno.connect(str(cluster.directory)) as client:
        yield client


@pytest.fixture
def project(tmp_path):
    dockerfile = f"FROM {small_python_image()}\nCOPY server.py .\nCMD python server.py; exit $?\n"
    return write_files(tmp_path / "project", {"Dockerfile": dockerfile, "server.py": SERVER})


@pytest.mark.core
def test_a_kill_fails_no_row_and_repeats_no_other_request(cluster, client, gateway, project, tmp_path):
    client.deploy("killed", project, container=True, route="/predict", env={"TZ": "Asia/Tokyo"}, workers=1)
    url, table, scores = f"{gateway}/web/killed", tmp_path / "rows.csv", tmp_path / "scores.csv"
    variables = requests.get(f"{url}/", timeout=60).json()["variables"]
    assert (variables["TZ"], variables["PYTHONUNBUFFERED"]) == ("Asia/Tokyo", "1")
    assert not [name for name in variables if name.startswith(("IDUNNO", "PYTHONHASH"))]
    pd.DataFrame({"x": range(600)}).to_csv(table, index=False)
    answers = []

    def post_during(job):
        while not job.done():
            answers.append(requests.post(f"{url}/predict", json={"x": 4}, timeout=60).json().get("y"))

    with ThreadPoolExecutor(4) as threads:
        job = threads.submit(cluster.command, "infer", "killed", str(table), "--output", str(scores))
        posting = [threads.submit(post_during, job) for _ in range(3)]
        until(lambda: len(answers) > 250 or job.done(), "some responses")
        assert requests.get(f"{url}/kill", timeout=60).status_code == 502
        for one in (job, *posting):
            one.result()
    assert set(answers) == {8}
    assert pd.read_csv(scores)["y"].tolist() == list(range(0, 1200, 2))
    assert [line.text for line in client.model_logs("killed").lines].count("asked to die") == 1
    client.undeploy("killed")


def test_a_version_that_exits_is_refused_with_its_last_lines(client, gateway, project):
    client.deploy("exits", project, container=True)
    (project / "server.py").write_text("raise SystemExit('no weights')")
    with pytest.raises(idunno.ModelFailed, match=r"(?s)exit status 1 before.*no weights"):
        client.deploy("exits", project, container=True)
    assert requests.get(f"{gateway}/web/exits/", timeout=60).ok
    client.undeploy("exits")


def test_a_kept_release_follows_the_procfile_and_its_failure_leaves_the_old_version(client, gateway, project):
    (project / "Procfile").write_text("release: test -f server.py\n")
    client.deploy("released", project, container=True, release=True)
    (project / "Procfile").write_text("release: echo no such table; false\n")
    with pytest.raises(idunno.ModelFailed, match="no such table"):
        client.deploy("released", project)
    assert requests.get(f"{gateway}/web/released/", timeout=60).ok
    assert client.deploy("released", project, release=False).state == "deployed"
    client.undeploy("released")


def test_a_500_has_a_route_the_apps_time_and_a_hint(cluster, client, project):
    client.deploy("silent", project, container=True, workers=1)
    assert "quote" in client.signature("silent").path_words
    for member in cluster.members():  # one has the container, and the other forwards to it
        response = requests.get(f"http://{member['http']}/web/silent/quote", timeout=60)
        assert client.trace(response.headers["x-request-id"]).stages["computing"] >= 0.25
    until(lambda: "LOGGING" in client.model_logs("silent", level="error").hint, "the hint")
    client.undeploy("silent")


def test_a_hung_server_is_replaced(client, gateway, project):
    (project / "model.toml").write_text("timeout = 1")
    client.deploy("hung", project, container=True)
    assert requests.get(f"{gateway}/web/hung/hang", timeout=60).status_code == 504
    until(lambda: requests.get(f"{gateway}/web/hung/", timeout=60).ok, "a new container")
    client.undeploy("hung")
