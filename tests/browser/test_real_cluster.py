# The dashboard of a real cluster of three nodes, as one story: each step builds on those before it.
# Snapshots are up to two seconds old, and leave out a node that is slow. So steps wait for what
# they expect.
from __future__ import annotations

import http.client
import json
import pickle
import re
import threading
import zipfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import msgspec
import numpy as np
import pytest
from prometheus_client.parser import text_string_to_metric_families

import idunno
from idunno.features.drift.core.profile import Profile
from tests.browser.scenes import MARKUP
from tests.cluster.harness import DIGITS, TOP, Cluster, until

pytestmark = pytest.mark.cluster

SOUND = "def predict(batch: list):\n    return batch\n"
CRASHING = f"import os\ndef predict(batch: list):\n    print({MARKUP!r}, flush=True)\n    os._exit(1)\n"


def test_the_dashboard_of_a_real_cluster(page, tmp_path):
    with Cluster(3) as cluster:
        cluster.link = cluster.up()["dashboard"]
        cluster.address = urlsplit(cluster.link).netloc
        with idunno.connect(cluster.directory / "n1") as client:
            a_dropped_model_classifies_a_dropped_image(page, cluster, client, tmp_path)
            a_row_shows_its_contributions(page, client, tmp_path)
            a_day_that_differs_is_told(page, cluster, client)
            a_dropped_table_comes_back_with_its_ids(page, client, tmp_path)
            a_page_at_another_port_reads_and_changes_nothing(page, cluster, client)
            metrics_have_all_that_the_board_for_grafana_asks_for(cluster)
            an_admin_can_leave_a_dropped_model_to_its_owner(page, cluster, client)
            the_audit_log_shows_who_deployed_with_which_key(page, client)
            signing_out_ends_links_and_cookies(page, cluster, client)
            the_last_node_still_shows_the_cluster_and_answers(page, cluster, client)
        leave(page)


@pytest.mark.lengthy
def test_an_incident_is_handled_in_the_dashboard(page, tmp_path):
    with Cluster(1) as cluster:
        link = cluster.up()["dashboard"]
        address = urlsplit(link).netloc

        def predict():
            return ask(address, "/models/score", {"Content-Type": "application/json"}, b'["a"]').status

        with idunno.connect(cluster.directory / "n1") as client:
            for code in (SOUND, CRASHING):
                (tmp_path / "score.py").write_text(code)
                client.deploy("score", tmp_path / "score.py")
            until(lambda: predict() != 200 and any(one.model for one in client.status().attention), "the problem")
            until(
                lambda: any(row["error_rate"] for row in json.loads(cluster.look("top", "--json"))["requests"]),
                "errors",
            )

            for role in ("user", "reader"):
                key = {"Authorization": f"Bearer {client.new_http_key(f'other-{role}', role=role).token}"}
                changes = ("restart/score", "rollback/score?to=1", "stop/score", "start/score")
                for path, body in (*((path, b"") for path in changes), ("models/score/log", None)):
                    assert ask(address, f"/api/{path}", key, body).status == 403, (role, path)

            page.open(link)
            page.click(".periods button")
            page.wait("document.querySelector('.day.bars .line').getAttribute('d')")
            page.click(".issue a[href*=score]")
            page.shows("score", ".model .issue")
            page.shows("%", ".health .bad")
            page.shows(MARKUP, ".printed")
            page.wait("/Restarts[1-9]/.test(document.querySelector('.health').textContent)")

            page.click("[name=rollback]")
            page.click("dialog[open] button:not(.main)")
            page.click("[name=restart]")
            page.click("dialog[open] .main")
            page.shows("Restarted on n1", ".health")
            assert client.model("score").version == 2
            page.click("[name=rollback]")
            page.click("dialog[open] .main")
            page.shows("Rolled back to version 1", ".health")
            until(lambda: predict() == 200, "a prediction")
            page.shows(" MB", ".health dl")
            metrics = ask(address, "/metrics").content.decode()
            for name in ("memory_bytes", "restarts_total"):
                assert re.search(f'idunno_model_{name}{{model="score"}} [1-9]', metrics)
            page.go("audit")
            for action in ("model.restart", "model.rollback"):
                page.shows(action, ".audit")
        leave(page)


def leave(page):
    page.open("about:blank", "body")
    # On a busy machine a node may be too late for a snapshot, and then the page asks again.
    assert [line for line in page.complaints if "status of 503" not in line] == []
    page.complaints.clear()


def ask(address, path, headers=(), body=None):
    connection = http.client.HTTPConnection(address, timeout=30)
    connection.request("GET" if body is None else "POST", path, body, dict(headers))
    answer = connection.getresponse()
    answer.content = answer.read()
    connection.close()
    return answer


def told(cluster, path, headers):
    return json.loads(ask(cluster.address, path, headers).content)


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


def a_dropped_model_classifies_a_dropped_image(page, cluster, client, tmp_path):
    page.open(cluster.link)
    page.shows("Ready for a first model.", "h1")
    assert page.run("location.search + location.hash + document.cookie") == "#/now"
    for name in ("onnx/model.onnx", ".git/HEAD"):
        (file := tmp_path / "Digits" / name).parent.mkdir(parents=True)
        file.write_bytes((DIGITS / "digits.onnx").read_bytes())
    (tmp_path / "Digits" / "model.toml").write_text('image = "0..1"')
    page.drop(tmp_path / "Digits")
    page.shows("A new model, 2 files,", "dialog[open]")
    page.click("dialog[open] button.main:enabled")
    page.click("dialog a.main")
    page.wait("document.querySelector('.image')")
    with zipfile.ZipFile(DIGITS / "digits.zip") as archive:
        (image := tmp_path / "seven.png").write_bytes(archive.read("images/0007.png"))
    page.drop(image)
    assert page.text(".result b") == "7"

    page.go("requests")
    page.shows("digits", ".requests")
    page.fill(".logs input", "node started")
    page.click(".logs .main")
    page.shows("node started", ".lines")

    request = client.predict("digits", image).request
    until(lambda: cluster.look("trace", request).count("request to digits") == 1, "the trace of the request")

    page.go("work")
    client.infer("digits", DIGITS / "digits.zip").wait()
    page.shows("1,797 rows", ".job.success")
    page.shows("digits", ".legend")
    page.go("now")
    page.shows("of 2 in 24 h", ".stats")


def a_day_that_differs_is_told(page, cluster, client):
    leave(page)  # or it would have the profiles read while they are changed
    # A slow task is run twice.
    until(lambda: sum(day.rows for day in client.drift("digits").days) >= 1_799, "the rows of all nodes")
    for file in cluster.directory.glob("n*/quality/digits.msgpack"):  # as if that had been yesterday
        profiles = msgspec.msgpack.decode(file.read_bytes(), type=list[Profile])
        file.write_bytes(msgspec.msgpack.encode([msgspec.structs.replace(one, day=one.day - 1) for one in profiles]))
    noise = np.random.default_rng(1).uniform(0.8, 1.0, (20_000, 1, 8, 8)).astype(np.float32)
    client.infer("digits", noise).wait()
    until(lambda: "input mean of image: mostly" in cluster.look("models", "digits"), "the difference")
    page.open(f"http://{cluster.address}/#/models/digits")
    page.shows("mean of image (input): mostly", ".drift")  # the sample decides which column is first


def a_dropped_table_comes_back_with_its_ids(page, client, tmp_path):
    (table := tmp_path / "rows.csv").write_text("id,a,b,c,d\n007,5.1,3.5,1.4,0.2\n")
    page.drop(table)
    page.shows("rows.csv is a table", "dialog[open]")
    page.click("dialog[open] button")
    client.deploy("iris", TOP / "idunno" / "models" / "examples" / "iris.onnx")
    page.go("models/iris")
    page.shows("Drop a table", ".score")
    page.drop(table)
    page.fill(".score input[name=keep]", "id")
    page.click(".score button.main")
    page.shows("007", ".preview")
    page.run("URL.createObjectURL = blob => window.saved = blob; HTMLAnchorElement.prototype.click = () => {}")
    page.click(".score .downloads button")
    assert page.wait("window.saved?.text()").startswith("id,label,probability_0,probability_1,probability_2\n007,0,")
    leave(page)
    for job in client.jobs():
        if job.model == "iris":
            client.forget(client.wait(job.job, check=False).job)
    client.undeploy("iris")


def a_row_shows_its_contributions(page, client, tmp_path):
    import pandas
    from sklearn.linear_model import LinearRegression

    model = LinearRegression().fit(pandas.DataFrame({"<b>age": [0, 1, 0], "spend": [0, 0, 1]}), [5, 3, 6])
    (tmp_path / "price.pkl").write_bytes(pickle.dumps(model))
    (tmp_path / "price.requirements.txt").touch()  # the node's packages
    client.deploy("price", tmp_path / "price.pkl", workers=1)
    page.run("location.hash = '#/models/price'")
    page.shows("<b>age", ".cells")
    page.fill(".cells input", "2")
    page.click(".cells .main")
    shown = " ".join(page.wait("document.querySelector('.contributions ul')?.innerText").split())
    assert shown == "Base value 5 <b>age \N{MINUS SIGN}4 spend 0 Raw score 1"
    assert page.run("document.querySelector('.contributions .lowers').getBoundingClientRect().width") > 20
    page.go("now")
    client.undeploy("price")


def a_page_at_another_port_reads_and_changes_nothing(page, cluster, client):
    leave(page)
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
        until(lambda headers=headers: told(cluster, "/api/snapshot", headers).get("jobs") == [], "a snapshot")
        assert ask(cluster.address, "/api/logs", headers).status == 401
        assert ask(cluster.address, "/api/deploy/x", headers, b"x").status == 401
    whole = signed_in(cluster.link)
    until(lambda: told(cluster, "/api/trainings", whole) == {"trainings": []}, "the trainings")
    until(lambda: len(told(cluster, "/api/snapshot", whole).get("jobs", ())) == 2, "both jobs")
    assert b"x.csv is not a model" in ask(cluster.address, "/api/deploy/x?file=x.csv", whole, b"1,2").content
    form = b'--B\r\nContent-Disposition: form-data; name="file"; filename="../up"\r\n\r\nx\r\n--B--'
    as_form = whole | {"Content-Type": "multipart/form-data; boundary=B"}
    assert ask(cluster.address, "/api/deploy/x?folder=x", as_form, form).status == 400
    assert ask(cluster.address, "/api/snapshot", whole | {"Sec-Fetch-Site": "same-site"}).status == 403


def metrics_have_all_that_the_board_for_grafana_asks_for(cluster):
    def scraped():
        """Of the scheduler, once it knows all."""
        addresses = [one["http"] for one in cluster.members() if one["role"] == "scheduler" and one["http"]]
        text = ask(addresses[0], "/metrics").content.decode() if addresses else ""
        found = {
            (one.name, *one.labels.values()): one.value
            for family in text_string_to_metric_families(text)
            for one in family.samples
        }
        return found.get(("idunno_members", "active")) == 3 and ("idunno_store_copies_missing",) in found and found

    samples = until(scraped, "the scheduler's metrics")
    assert 21_797 <= samples["idunno_model_queries_total", "digits"] <= 21_799  # requests are counted later
    board = (TOP / "docs" / "reference" / "grafana.json").read_text()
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


def an_admin_can_leave_a_dropped_model_to_its_owner(page, cluster, client):
    key, model = (
        {"Authorization": f"Bearer {client.new_http_key('alice').token}"},
        TOP / "idunno/models/examples/iris.onnx",
    )
    first = json.loads(ask(cluster.address, "/api/deploy/iris", key, model.read_bytes()).content)["version"]
    page.open(cluster.link)
    page.drop(model)
    page.shows("alice", "dialog[open] label:has([type=checkbox])")
    page.click("dialog[open] [type=checkbox]")
    page.click("dialog[open] button.main:enabled")
    page.shows("iris is deployed", "dialog[open] h2")
    page.click("dialog[open] .actions button")
    assert (client.model("iris").version, client.model("iris").owner) == (first + 1, "alice")
    client.undeploy("iris")


def the_audit_log_shows_who_deployed_with_which_key(page, client):
    page.go("audit")
    page.shows("model.undeploy", ".audit")
    page.fill("input[name=user]", "alice")
    page.click("form .main")
    page.wait("document.querySelectorAll('.audit tbody tr').length === 1")
    page.shows(next(row.id for row in client.tokens() if row.user == "alice"), ".audit")


def signing_out_ends_links_and_cookies(page, cluster, client):
    page.open(cluster.link)
    page.click(".from button")
    page.shows("not signed in", ".from")
    leave(page)
    headers = signed_in(cluster.link)
    client.end_sign_ins()
    until(lambda: ask(cluster.address, "/api/logs", headers).status == 401, "the end of the sign-in")
    assert ask(cluster.address, f"/?{urlsplit(cluster.link).query}").status == 401


def the_last_node_still_shows_the_cluster_and_answers(page, cluster, client):
    cluster.kill("n2")
    cluster.kill("n3")
    page.open(client.dashboard_link().url)
    page.shows("The cluster has no quorum")
    page.shows("n2 does not respond")
    page.shows("n3 does not respond")
    listed = "[...document.querySelectorAll('.issue h2')].map(title => title.textContent)"
    until(lambda: page.run(listed) == [entry.title for entry in client.status().attention], "the list of `status`")
    assert [model.model for model in client.models(own=True)] == ["digits"]
    page.go("work")
    page.shows("20,000 rows")
