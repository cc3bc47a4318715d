# The dashboard of a real cluster of three nodes, as one story: each test builds on those before it.
from __future__ import annotations

import http.client
import json
import threading
import zipfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import msgspec
import numpy as np
import pytest
from prometheus_client.parser import text_string_to_metric_families

import idunno
from idunno.quality.core.profile import Profile
from tests.cluster.harness import DIGITS, TOP, Cluster, until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(browser):
    with Cluster(3) as cluster:
        cluster.link = cluster.up()["dashboard"]
        cluster.address = urlsplit(cluster.link).netloc
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    with idunno.connect(cluster.directory / "n1") as client:
        yield client


def ask(address, path, headers=(), body=None):
    connection = http.client.HTTPConnection(address, timeout=30)
    connection.request("GET" if body is None else "POST", path, body, dict(headers))
    answer = connection.getresponse()
    answer.content = answer.read()
    connection.close()
    return answer


def signed_in(link):
    """The headers that the page of a browser sends after it has opened the link."""
    answer = ask(urlsplit(link).netloc, f"/?{urlsplit(link).query}")
    cookie, *rest = answer.headers["set-cookie"].split("; ")
    assert {"HttpOnly", "SameSite=Strict"} <= set(rest)
    return {
        "Cookie": cookie,
        "X-Idunno-Proof": answer.headers["location"].partition("=")[2],
        "Sec-Fetch-Site": "same-origin",
    }


def test_a_dropped_model_classifies_a_dropped_picture(page, cluster, client, tmp_path):
    page.open(cluster.link)
    assert (page.text("h1"), page.run("location.search + location.hash + document.cookie")) == (
        "Ready for a first model.",
        "#/now",
    )
    page.drop(DIGITS / "digits.onnx")
    page.click("dialog[open] button.main")
    page.click("dialog a.main")
    page.wait("document.querySelector('.picture')")
    with zipfile.ZipFile(DIGITS / "digits.zip") as archive:
        (picture := tmp_path / "seven.png").write_bytes(archive.read("images/0007.png"))
    page.drop(picture)
    assert page.text(".said b") == "7"

    page.go("requests")
    page.shows("digits", ".requests")
    page.fill(".logs input", "node started")
    page.click(".logs .main")
    page.shows("3 lines", ".logs")

    page.go("work")
    client.infer("digits", DIGITS / "digits.zip").wait()
    page.shows("1,797 queries", ".job.success")
    page.shows("digits", ".legend")
    page.go("now")
    page.shows("of 1 in 24 h", ".figures")


def test_a_day_that_differs_is_told(page, cluster, client):
    assert sum(day.rows for day in client.quality("digits").days) >= 1_798  # a slow task is run twice
    for file in cluster.directory.glob("n*/quality/digits.msgpack"):  # as if that had been yesterday
        profiles = msgspec.msgpack.decode(file.read_bytes(), type=list[Profile])
        file.write_bytes(msgspec.msgpack.encode([msgspec.structs.replace(one, day=one.day - 1) for one in profiles]))
    noise = np.random.default_rng(1).uniform(0.8, 1.0, (20_000, 1, 8, 8)).astype(np.float32)
    client.infer("digits", noise).wait()
    assert "input mean of image: mostly" in cluster.command("models", "digits")
    page.open(f"http://{cluster.address}/#/models/digits")
    page.shows("mean of image (input): mostly", ".quality")  # the sample decides which column is first


def test_a_page_at_another_port_reads_and_changes_nothing(page, cluster, client):
    heard = []

    class Other(BaseHTTPRequestHandler):
        def do_GET(self):
            heard.append(self.headers["Cookie"])
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(b"<h1>other</h1>")

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Other) as other:
        threading.Thread(target=other.serve_forever, args=(0.02,), daemon=True).start()
        page.open(f"http://127.0.0.1:{other.server_port}/", "h1")
        attempts = page.run(f"""Promise.all([
          fetch('http://{cluster.address}/api/snapshot', {{ credentials: 'include' }}),
          fetch('http://{cluster.address}/api/logs', {{ credentials: 'include', mode: 'no-cors' }}).then(r => r.json()),
          fetch('http://{cluster.address}/api/deploy/x', {{ credentials: 'include', method: 'POST', body: 'x' }}),
        ].map(attempt => attempt.then(() => 'read', () => 'refused')))""")
        page.open("about:blank", "body")
        other.shutdown()
    page.complaints.clear()
    assert attempts == ["refused"] * 3
    assert [model.model for model in client.models()] == ["digits"]
    # That server has got the cookie, which is worth nothing alone.
    stolen = {"Cookie": heard[0], "Sec-Fetch-Site": "same-origin"}
    for headers in (stolen, stolen | {"X-Idunno-Proof": "00"}):
        assert json.loads(ask(cluster.address, "/api/snapshot", headers).content)["jobs"] == []
        assert ask(cluster.address, "/api/logs", headers).status == 401
        assert ask(cluster.address, "/api/deploy/x", headers, b"x").status == 401
    whole = signed_in(cluster.link)
    assert json.loads(ask(cluster.address, "/api/trainings", whole).content) == {"trainings": []}
    assert len(json.loads(ask(cluster.address, "/api/snapshot", whole).content)["jobs"]) == 2
    assert ask(cluster.address, "/api/snapshot", whole | {"Sec-Fetch-Site": "same-site"}).status == 403


def test_metrics_have_all_that_the_board_for_grafana_asks_for(cluster):
    text = ask(
        next(one["http"] for one in cluster.members() if one["role"] == "scheduler"), "/metrics"
    ).content.decode()
    samples = {
        (one.name, *one.labels.values()): one.value
        for family in text_string_to_metric_families(text)
        for one in family.samples
    }
    assert samples["idunno_members", "active"] == 3
    assert samples["idunno_model_queries_total", "digits"] in (21_797, 21_798)  # a request is counted later
    board = (TOP / "docs" / "grafana.json").read_text()
    asked = {
        word
        for panel in json.loads(board)["panels"]
        for target in panel.get("targets", ())
        for word in _names(target["expr"])
    }
    assert len(asked) > 15
    assert asked <= {name for name, *_ in samples}


def _names(query):
    return [
        word
        for word in "".join(c if c.isalnum() or c == "_" else " " for c in query).split()
        if word.startswith("idunno_")
    ]


def test_signing_out_ends_links_and_cookies(cluster, client):
    headers = signed_in(cluster.link)
    client.end_sign_ins()
    until(lambda: ask(cluster.address, "/api/logs", headers).status == 401, "the end of the sign-in")
    assert ask(cluster.address, f"/?{urlsplit(cluster.link).query}").status == 401


def test_the_last_node_still_shows_the_cluster_and_answers(page, cluster, client):
    cluster.kill("n2")
    cluster.kill("n3")
    page.open(client.dashboard_link().url)
    page.shows("The cluster has no quorum")
    page.shows("n2 does not answer")
    page.shows("n3 does not answer")
    listed = page.run("[...document.querySelectorAll('.issue h2')].map(title => title.textContent)")
    assert listed == [entry.title for entry in client.status().attention]
    page.go("work")
    page.shows("20,000 queries")
