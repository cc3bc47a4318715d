"""Limited keys on real nodes: n1 serves loopback as usual, and n2 requires keys."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import time
from contextlib import closing
from unittest.mock import patch

import pytest

from idunno.cli.commands.tokens_and_users import key_command
from tests.cluster.harness import Cluster, until
from tests.support.encoders import embedding_model

pytestmark = pytest.mark.cluster

TABLE = "id,x\n" + "".join(f"c{n},{n}\n" for n in range(1000)) + "bad,none\n"  # too large to be stored inline


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster, folder = Cluster(2), tmp_path_factory.mktemp("models")
    cluster.configure("n2", http_require_keys=True)
    (folder / "price.py").write_text(
        "def predict(batch: list[dict]):\n    return [float(row['x']) + 0.125 for row in batch]\n"
    )
    with cluster:
        cluster.http = {member["name"]: member["http"] for member in cluster.members()}
        cluster.look("deploy", "price", str(folder / "price.py"), "--workers", "1")
        with patch("idunno.plugins.runtimes.encoder.find.REQUIREMENTS", ()):  # the nodes have its engine
            cluster.look("deploy", "tiny", str(embedding_model(tmp_path_factory.mktemp("tiny"))), "--workers", "1")
        cluster.look("app", "set", "pipe", "price")
        for name in ("price", "pipe"):
            cluster.look("track", name, "regression")
        yield cluster


class Key:
    def __init__(self, cluster, options="", user="shop"):
        made = json.loads(cluster.look("token", "new", "--http", user, *options.split(), "--json"))
        self.cluster, self.id, self.token = cluster, made["id"], made["token"]

    def __call__(self, line, body=None, status=200, node="n2", **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"authorization": f"Bearer {self.token}"} if self.token else {}
        with closing(http.client.HTTPConnection(self.cluster.http[node], timeout=60)) as connection:
            connection.request(*line.split(), json.dumps(body) if isinstance(body, list | dict) else body, headers)
            response = connection.getresponse()
            self.text, self.headers = response.read().decode(), response.headers
        assert status in (None, response.status), self.text
        return json.loads(self.text) if self.headers["content-type"] == "application/json" else self.text

    def row(self):
        return next(row for row in json.loads(self.cluster.look("token", "ls", "--json")) if row["id"] == self.id)

    def score(self, model):
        job = self(f"POST /api/score/{model}?keep=id", TABLE)["job"]
        until(lambda: self(f"GET /api/jobs/{job}")["job"]["finished"], "the job's end")
        return job


def test_keys_of_one_admin_have_their_own_durable_requests(cluster):
    first, second = (Key(cluster, "--role admin --allow predict --model pipe", "boss") for _ in range(2))
    job = first("POST /models/pipe", [{"x": 1}], idempotency_key="order")["job"]
    assert second("POST /models/pipe", [{"x": 2}], idempotency_key="order")["outputs"] == [2.125]
    assert first(f"GET /jobs/{job}", node="n1")["outputs"] == [1.125]
    assert "price" not in first.text
    second(f"GET /jobs/{job}", status=403)
    second(f"GET /jobs/{job[:8]}", status=404)


@pytest.mark.parametrize("model", ["price", "pipe"])
def test_job_is_only_for_its_key_but_takes_labels(cluster, model):
    first, second = (Key(cluster, f"--allow jobs --allow feedback --model {model} --model new") for _ in range(2))
    job = first.score(model)
    assert ("price" in first.text) == (model == "price")
    assert "c7,7.125" in first(f"GET /api/jobs/{job}/results", node="n1").replace('"', "")
    assert model == "price" or "price" not in first.text + first(f"GET /api/jobs/{job}/results?format=jsonl")
    assert "rejects this row" in first.text
    for path in (f"/api/jobs/{job}", f"/api/jobs/{job}/results", f"/jobs/{job}"):
        second(f"GET {path}", status=403)
    assert second(f"POST /models/{model}/feedback", [{"id": "c7", "label": 7}])["matched"] == 1
    for path in ("/api/score/new", "/models/new/feedback"):
        assert "tiny" not in first(f"POST {path}", TABLE, 404)["error"]
    assert re.search(rf"shop .*{first.id}.* job.submit", cluster.look("audit", "--user", "shop"))


def test_stored_errors_hide_a_stage_that_was_removed_since(cluster):
    key = Key(cluster, "--allow jobs --allow predict --model past")
    cluster.look("app", "set", "past", "price/label")
    job = key.score("app:past")
    request = key("POST /models/past", [{"x": "none"}], 202, prefer="respond-async")["job"]
    until(lambda: "error" in key(f"GET /jobs/{request}"), "the response")
    cluster.look("app", "rm", "past")
    for path in (f"/jobs/{request}", f"/api/jobs/{job}/results", f"/api/jobs/{job}/results?format=jsonl"):
        key(f"GET {path}")
        assert "stage 1 (*)" in key.text
        assert "price" not in key.text


def test_uploads_and_batches_are_only_for_their_key(cluster):
    first, second = Key(cluster, "--allow jobs --model tiny"), Key(cluster, "--allow jobs --model price")
    line = {"custom_id": "a", "method": "POST", "url": "/v1/embeddings", "body": {"model": "tiny", "input": "text"}}
    part = '--b\r\ncontent-disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'.format
    form = part("purpose", "", "batch") + part("file", '; filename="in.jsonl"', json.dumps(line)) + "--b--"

    def create(key, status):
        file = key("POST /v1/files", form, content_type="multipart/form-data; boundary=b")["id"]
        body = {"input_file_id": file, "endpoint": "/v1/embeddings", "completion_window": "24h"}
        return key("POST /v1/batches", body, status)

    batch = create(first, 200)
    output = until(lambda: first(f"GET /v1/batches/{batch['id']}").get("output_file_id"), "the batch's end")
    assert '"embedding"' in first(f"GET /v1/files/{output}/content")
    assert second("GET /v1/files")["data"] == second("GET /v1/batches")["data"] == []
    for path in (f"files/{output}/content", f"files/{batch['input_file_id']}", f"batches/{batch['id']}"):
        second(f"GET /v1/{path}", status=404)
    create(second, 403)
    first(f"POST /v1/batches/{batch['id']}/cancel", status=409)
    first(f"DELETE /v1/files/{batch['input_file_id']}")


def test_feedback_and_metrics_are_granted_for_another_owners_model(cluster):
    shop, chat = Key(cluster, "--allow predict --model price"), Key(cluster, "--allow predict --model tiny")
    labeller = Key(cluster, "--role reader --allow feedback --model pr*", "ops")
    scraper = Key(cluster, "--allow metrics --model price", "ops")
    tokens = chat("POST /v1/embeddings", {"model": "tiny", "input": "some text"})["usage"]["prompt_tokens"]
    shop("POST /models/price", [{"x": 41}])
    label = {"request": shop.headers["x-request-id"], "label": 41}
    assert "41.125" not in labeller("POST /models/price/feedback", [label | {"label": "high"}], 400)["error"]
    assert labeller("POST /models/price/feedback", [label])["matched"] == 1
    assert scraper("GET /models/price/accuracy")["days"][0]["mae"] == 0.125
    Key(cluster, user="ops")("GET /models/price/accuracy", status=403)
    text = scraper("GET /metrics")
    assert 'idunno_mean_absolute_error{model="price"' in text
    assert f'idunno_key_requests_total{{key="{shop.id}",user="shop"}} 1\n' in text
    assert not re.search(f"tiny|pipe|{chat.id}", text)
    text = Key(cluster, "--allow metrics --model *", "ops")("GET /metrics")
    assert f'idunno_key_prompt_tokens_total{{key="{chat.id}",user="shop"}} {tokens}\n' in text


def test_ordinary_key_expires(cluster):
    key = Key(cluster, "--expires 200ms")
    until(lambda: "has expired" in str(key("GET /models", status=None, node="n1")), "the expiry")
    assert key.row()["state"] == "expired"


def test_loopback_that_requires_keys_keeps_health_checks_and_the_dashboard(cluster):
    browser = Key(cluster)
    browser.token = ""
    browser("GET /readyz")
    for line in ("POST /models/price", "POST /api/try/price", "GET /api/snapshot"):
        browser(line, status=401)
    link = re.search(r"/\?key=[^\s\"]+", cluster.look("dashboard", "--json"))[0]
    browser(f"GET {link}", status=303)
    cookie, proof = browser.headers["set-cookie"], browser.headers["location"].partition("=")[2]
    assert "Secure" not in cookie
    browser("GET /api/snapshot", cookie=cookie, x_idunno_proof=proof)


def test_last_use_is_listed_and_a_key_can_be_made_again(cluster):
    key = Key(cluster, "--allow predict --allow jobs --model p* --expires 90d")
    assert key.row()["last_used"] == ""
    assert [model["model"] for model in key("GET /models")] == ["price"]
    until(lambda: key.row()["last_used"], "the last use")
    missing = key.row() | {"requests_per_s": 5}
    again = json.loads(cluster.look(*shlex.split(key_command(missing, time.time()))[1:], "--json"))
    assert (again["allow"], again["models"]) == (["predict", "jobs"], ["p*"])
    assert "" < again["expires"] <= missing["expires"]
    assert key_command(missing, time.time() + 91 * 86_400) == ""
