"""The page and the log of a web app, on a real cluster."""

from __future__ import annotations

import http.client
import json
import zipfile
from contextlib import closing

import pytest

import idunno
from tests.browser.scenes import MARKUP
from tests.cluster.harness import Cluster, until
from tests.cluster.users import log_in

pytestmark = pytest.mark.cluster

SECRET = "hush-hush-1234"
PATH = "/orders/<img/src=x>"
APP = """
import os
from flask import Flask

app = Flask(__name__)

@app.get("/orders/<path:name>")
def order(name):
    raise KeyError(os.environ["TOKEN"])

@app.get("/talk")
def talk():
    print("chatter\\n" * 3000)
    return "ok"

@app.post("/crash")
def crash():
    os._exit(3)
"""


def send(cluster, method, path):
    with closing(http.client.HTTPConnection(cluster.members()[0]["http"], timeout=60)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.headers["x-request-id"], response.read()


def log_of(cluster):
    return cluster.look("logs", "--model", "shop")


def stored(cluster):
    return list(cluster.directory.glob("*/model-logs/*"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    (folder / "app.py").write_text(APP)
    with Cluster(2) as cluster:
        with idunno.connect(str(cluster.directory)) as admin:
            admin.set_secret("TOKEN", SECRET)
            admin.set_config("shop", env={"A": MARKUP, "B": "1"}, secrets=["TOKEN"], hosts=["shop.example.com"])
        cluster.command("deploy", "shop", str(folder), "--web", "app:app", "--env", "B=2")
        for path in (f"{PATH}?card=4111", f"/orders/{SECRET}"):
            send(cluster, "GET", f"/web/shop{path}")
        # Prints in the same read as a traceback would count as its message.
        until(lambda: log_of(cluster).count("KeyError: ") == log_of(cluster).count(" 500 in ") == 2, "both errors")
        send(cluster, "GET", "/web/shop/talk")
        yield cluster


def test_an_admin_sees_how_the_app_runs_and_fails(page, cluster):
    page.open(cluster.json("dashboard")["url"])
    page.shows("http://shop.localhost:", ".apps")
    page.go("models/shop")
    page.shows("https://shop.example.com/ needs a key; only through a load balancer", ".addresses")
    page.shows("GET /orders/*", ".routes")
    page.shows("of 3 in 15 min", ".stats")
    page.shows(str(max(line["process"] for line in cluster.json("logs", "--model", "shop")["lines"])), ".processes")
    for text in (MARKUP, "secret.TOKEN", "env.B"):
        page.shows(text, ".settings")
    assert "deployed" not in page.text(".model .top")
    page.click(".health .periods button + button")
    page.shows(f"GET {PATH} 500", ".printed")
    page.shows("KeyError: '***'", ".printed")
    assert page.text(".printed").count("chatter") < 100
    assert SECRET not in page.text("main")
    assert page.run("document.images.length") == 0
    page.go("requests")
    page.shows(f"GET {PATH}", ".requests")
    assert "card=" not in page.text("main")
    assert page.run("document.images.length") == 0
    for _ in range(30):
        send(cluster, "GET", "/web/shop/missing")
    page.wait("!document.querySelector('.requests').textContent.includes('orders')")
    page.choose(".filters select:first-child", "shop")
    page.choose(".filters select:last-child", "5xx")
    page.shows(f"GET {PATH}", ".requests")
    assert page.run("document.querySelectorAll('.requests tbody tr').length") == 2
    assert page.run("document.images.length") == 0


def test_one_command_leads_from_a_500_to_its_cause(cluster):
    errors = cluster.look("logs", "--model", "shop", "--level", "error", "--since", "1h")
    assert ("KeyError" in errors, "500 in" in errors, "127.0.0.1" in errors, "chatter" in errors) == (
        True,
        True,
        True,
        False,
    )
    assert "Traceback" in cluster.look("logs", "--model", "shop", "-i", "keyerror")
    assert len(cluster.json("logs", "--model", "shop", "-n", "3")["lines"]) == 3
    assert "idunno logs --model shop -n 3" in cluster.start("logs", "shop", "-n", "3").communicate()[1]
    assert "--node" in cluster.start("logs", "--model", "shop", "--node", "n1").communicate()[1]


def test_a_reader_sees_no_path_or_log_and_a_stranger_no_route_or_setting(page, cluster):
    _, request, _ = send(cluster, "GET", f"/web/shop{PATH}")
    assert f"GET {PATH}" in cluster.look("trace", request)
    with log_in(cluster, "rita", "--role", "reader") as rita:
        with pytest.raises(idunno.NotFound):
            rita.trace(request)
        page.open(rita.dashboard_link().url)
    page.go("models/shop")
    page.shows("Only its owners", ".settings")
    assert page.run("!document.querySelector('.printed')")
    page.go("requests")
    assert "orders" not in page.text(".requests")
    page.call("Network.clearBrowserCookies")
    assert page.run("fetch('/api/models/shop/settings', {headers: {'x-idunno-proof': 'x'}}).then(r => r.status)") == 401
    seen = json.loads(
        page.run("fetch('/api/models/shop/page', {headers: {'x-idunno-proof': 'x'}}).then(r => r.text())")
    )
    assert (len(seen["processes"]), seen["routes"], seen["hosts"]) == (1, [], [])
    snapshot = page.run("fetch('/api/snapshot', {headers: {'x-idunno-proof': 'x'}}).then(r => r.json())")
    assert snapshot["models"][0]["hosts"] == []
    page.open("about:blank", "body")
    page.complaints.clear()  # of the refusal


def test_a_kept_log_outlasts_a_restart_but_not_an_undeploy(cluster, tmp_path):
    assert send(cluster, "POST", "/web/shop/crash")[0] == 502
    until(lambda: "POST /crash 502" in log_of(cluster), "the crash in the log")
    assert not stored(cluster)
    cluster.command("config", "shop", "--keep-logs")
    until(lambda: stored(cluster), "the files")
    cluster.down()
    assert not any(SECRET in path.read_text() or "card=" in path.read_text() for path in stored(cluster))
    cluster.up()
    wanted = ("KeyError", "chatter", "GET /orders/*** 500", "this process has ended")
    until(lambda: all(text in log_of(cluster) for text in wanted), "the earlier lines")
    assert "idunno logs --model shop" in cluster.start("logs", "shop").communicate()[1]
    cluster.look("dump", str(tmp_path / "dump.zip"))
    with zipfile.ZipFile(tmp_path / "dump.zip") as dump:
        assert not any(b"chatter" in dump.read(name) or PATH.encode() in dump.read(name) for name in dump.namelist())
    cluster.command("undeploy", "shop", "--yes")
    until(lambda: not stored(cluster), "the end of the files")
