"""The gates call what they pass, and sick processes are replaced."""

import itertools
import urllib.error
import urllib.request

import pytest

import idunno
from tests.cluster.harness import Cluster, until

pytestmark = pytest.mark.cluster
APP = """
import os
broken = set()

def app(environ, start):
    if os.environ.get("ONLY_HOST") not in (None, environ["HTTP_HOST"]):
        start("400 Bad Request", [])
        return []
    path = environ["PATH_INFO"]
    broken.add(environ["QUERY_STRING"])
    fails = path in broken or environ["wsgi.input"].read().startswith(b"-")
    start("500 Error" if fails else os.environ.get("STATUS", "200 OK"), [])
    return [b"%d" % os.getpid()]
"""
MODEL = """
import os
broken = [1] if os.path.exists({flag!r}) else []

def predict(rows):
    broken.extend(row for row in rows if row == "break")
    if broken or {rejects}:
        raise ValueError("no")
    return [1 for _ in rows]
"""


@pytest.fixture
def cluster():
    with Cluster(1) as made:
        yield made


@pytest.fixture
def call(cluster):
    address = until(lambda: cluster.members()[0]["http"], "the HTTP address")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(path, body=None):
        """The response; None for an error."""
        request = urllib.request.Request(f"http://{address}{path}", body, {"content-type": "application/json"})
        try:
            with opener.open(request, timeout=60) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            return error.close()

    return call


def project(folder, file, code):
    folder.mkdir()
    (folder / file).write_text(code)
    return str(folder)


def model(tmp_path, name, rejects="False"):
    return project(tmp_path / name, "model.py", MODEL.format(flag=str(tmp_path / "flag"), rejects=rejects))


@pytest.mark.lengthy
def test_only_sick_processes_are_replaced_and_a_health_path_gates_deploys(cluster, call, tmp_path):
    app, numbers = project(tmp_path / "app", "main.py", APP), itertools.count(1)
    with idunno.connect(cluster.directory, timeout_s=120) as client:
        client.set_config("path", health="/health")
        for name in ("path", "gated"):
            client.deploy(name, app, web="main:app")
        for name in ("route", "well"):
            client.deploy(name, app, web="main:app", route="/score")
        client.deploy("plain", model(tmp_path, "plain"))
        before = {name: call(f"/web/{name}/score", b"0") for name in ("path", "route", "well", "gated")}
        assert all([call("/models/plain", b"[0]"), call("/web/path/?/health"), call("/web/route/?/score")])
        assert not call("/models/plain", b'["break"]')

        def are_replaced():
            number = next(numbers)
            assert not call("/web/well/score", b"-%d" % number)
            answers = [call("/web/route/score", b"%d" % number), call("/models/plain", b"[%d]" % number)]
            return (all(answers) and call("/web/path/") != before["path"]) or None

        assert not any(are_replaced() for _ in range(3))
        with pytest.raises(idunno.ModelFailed, match="idunno config gated --health PATH"):
            client.deploy("gated", app, web="main:app", strict=True)
        said = []
        assert client.deploy("gated", app, web="main:app", told=said.append).replay.uncalled
        assert not any("warning:" in line for line in said)
        client.set_config("gated", health="/health")
        with pytest.raises(idunno.ModelFailed, match="/health responds 404"):
            client.deploy("gated", app, web="main:app", env={"STATUS": "404 Not Found"})
        assert client.deploy("gated", app, web="main:app", strict=True).replay.called == "its health path /health"
        client.deploy("hosted", app, web="main:app", route="/score", env={"ONLY_HOST": "shop.test"})
        with pytest.raises(idunno.ModelFailed, match="/health responds 400"):
            client.set_config("hosted", health="/health")
        client.set_config("hosted", hosts=["shop.test"])
        assert call("/models/hosted", b"1")
        stable = call("/web/gated/")
        client.deploy("gated", app, web="main:app", canary=99)
        until(lambda: call("/web/gated/") != stable or None, "the canary")
        assert all(call("/web/gated/?/health") for _ in range(3))
        until(lambda: "gated fails its health" in str(client.status().attention) or None, "its problem")
        with pytest.raises(idunno.Conflict, match="fails its health path on n1"):
            client.promote("gated")
        until(are_replaced, "new processes", timeout_s=60)
    assert call("/web/well/") == before["well"]
    assert "replaces this process: its health path /health responds 500" in cluster.command("logs", "--model", "path")


def test_a_started_node_calls_its_models_and_names_the_others(cluster, tmp_path):
    cluster.command("deploy", "plain", model(tmp_path, "plain"))
    cluster.command("deploy", "picky", model(tmp_path, "picky", rejects="'age' not in str(rows)"))
    cluster.down()
    (tmp_path / "flag").touch()
    cluster.up()
    [problem] = until(lambda: cluster.json("status")["attention"] or None, "the failed call")
    assert (problem["kind"], problem["model"], "ValueError" in problem["why"]) == ("model-setup", "plain", True)
    (tmp_path / "flag").unlink()
    cluster.command("restart", "plain")
    assert cluster.json("status", "--wait=30")["uncalled"] == {"n1": ["picky"]}


def test_an_app_whose_home_page_breaks_does_not_take_over(cluster, call, tmp_path):
    code = """
import os
visits = open("visits.tmp", "ab", buffering=0)

def app(environ, start):
    visits.write(b".")
    start(os.environ["STATUS"], [])
    return [b"%d" % visits.tell()]
"""
    app = project(tmp_path / "app", "main.py", code)
    with idunno.connect(cluster.directory, timeout_s=120) as client:
        for _ in range(2):
            client.deploy("site", app, web="main:app", env={"STATUS": "200 OK"})
            assert call("/web/site/") == b"1"  # the process that serves has not seen the check
        (tmp_path / "app/main.py").write_text(code.replace("STATUS", "TYPO"))
        with pytest.raises(idunno.ModelFailed, match="GET /"):
            client.deploy("site", app)
        assert call("/web/site/") == b"2"
