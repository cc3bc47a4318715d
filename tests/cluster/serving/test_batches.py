# Files and batches of the OpenAI API on real nodes, over plain HTTP.
from __future__ import annotations

import http.client
import json
from contextlib import closing
from unittest.mock import patch

import pytest

from tests.cluster.harness import Cluster, until
from tests.support.encoders import embedding_model

pytestmark = pytest.mark.cluster

IDS = ["", 'a "quoted"\\\n id', "=1+1", "日本語\u2028\x85", *(f"r{n}" for n in range(60))]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(2) as cluster:
        cluster.http = [member["http"] for member in cluster.members()]
        with patch("idunno.plugins.runtimes.encoder.find.REQUIREMENTS", ()):  # the nodes have its engine
            cluster.look("deploy", "tiny", str(embedding_model(tmp_path_factory.mktemp("tiny"))), "--workers", "1")
        yield cluster


def call(cluster, line, body=None, node=0, key="placeholder", **headers):
    """The status, and the JSON or the bytes."""
    headers = {"authorization": f"Bearer {key}"} | {name.replace("_", "-"): one for name, one in headers.items()}
    with closing(http.client.HTTPConnection(cluster.http[node], timeout=60)) as connection:
        connection.request(*line.split(), json.dumps(body) if isinstance(body, dict) else body, headers)
        response = connection.getresponse()
        content = response.read()
    return response.status, json.loads(content) if "json" in response.headers["content-type"] else content


def upload(cluster, content, purpose=b"batch", **more):
    """The file comes before its purpose, and has no length, as some clients send it."""
    head = b'--b0und\r\ncontent-disposition: form-data; name="%b"%b\r\n\r\n'
    form = [
        head % (b"file", b'; filename="in.jsonl"'),
        content,
        b"\r\n",
        head % (b"purpose", b""),
        purpose,
        b"\r\n--b0und--",
    ]
    return call(cluster, "POST /v1/files", iter(form), content_type="multipart/form-data; boundary=b0und", **more)


def request(custom_id, **body):
    body = {"model": "tiny", "input": f"text {custom_id}", **body}
    return {"custom_id": custom_id, "method": "POST", "url": "/v1/embeddings", "body": body}


def jsonl(requests, end="\n"):
    return end.join(json.dumps(one, ensure_ascii=False) for one in requests).encode()


def create(cluster, file, **more):
    body = {"input_file_id": file, "endpoint": "/v1/embeddings", "completion_window": "24h", "metadata": {"run": "ü"}}
    return call(cluster, "POST /v1/batches", body, **more)


def ended(cluster, batch):
    def look():
        found = call(cluster, f"GET /v1/batches/{batch['id']}", node=1)[1]
        return None if found["status"] in ("validating", "in_progress") else found

    return until(look, "the end of the batch")


def lines(cluster, file):
    status, content = call(cluster, f"GET /v1/files/{file}/content", node=1)
    assert status == 200, content
    return [json.loads(line) for line in content.decode().splitlines()]


def test_each_line_is_answered_as_a_live_request(cluster):
    requests = [*map(request, IDS), request("bad", dimensions=10**6), request("streams", stream=True)]
    content = b"\xef\xbb\xbf" + jsonl(requests, "\r\n\r\n")
    _, file = upload(cluster, content)
    assert (file["bytes"], file["filename"], file["expires_at"] - file["created_at"]) == (
        len(content),
        "in.jsonl",
        2_592_000,
    )
    assert call(cluster, f"GET /v1/files/{file['id']}/content", node=1) == (200, content)
    _, batch = create(cluster, file["id"], idempotency_key="one")
    assert call(cluster, f"DELETE /v1/files/{file['id']}")[1]["deleted"]
    assert create(cluster, file["id"], idempotency_key="one", node=1)[1]["id"] == batch["id"]
    assert create(cluster, "file-other", idempotency_key="one")[0] == 409
    assert create(cluster, file["id"])[0] == 404

    batch = ended(cluster, batch)
    assert (batch["status"], batch["metadata"]) == ("completed", {"run": "ü"})
    assert batch["request_counts"] == {"total": len(requests), "completed": len(IDS), "failed": 2}
    outputs, errors = lines(cluster, batch["output_file_id"]), lines(cluster, batch["error_file_id"])
    assert [one["custom_id"] for one in outputs + errors] == [one["custom_id"] for one in requests]
    for given, found in list(zip(requests, outputs + errors, strict=True))[-6:-1]:
        live = call(cluster, "POST /v1/embeddings", given["body"])
        if live[0] == 200:
            live[1]["data"][0]["embedding"] = pytest.approx(live[1]["data"][0]["embedding"], abs=1e-5)
        assert (found["response"]["status_code"], found["response"]["body"]) == live
    size = len(call(cluster, f"GET /v1/files/{batch['output_file_id']}/content")[1])
    assert call(cluster, f"GET /v1/files/{batch['output_file_id']}")[1]["bytes"] == pytest.approx(size, rel=0.1)
    job = batch["id"].removeprefix("batch_")
    assert (cluster.job(job)["done"], cluster.job(job)["errors"]) == (len(requests), 2)
    assert '"query":"r59"' in cluster.look("results", job).replace(" ", "")

    for kind in ("output_file_id", "error_file_id"):
        assert call(cluster, f"DELETE /v1/files/{batch[kind]}")[0] == 200
        assert call(cluster, f"GET /v1/files/{batch[kind]}/content", node=1)[0] == 404
    assert call(cluster, f"GET /v1/batches/{batch['id']}") == (200, batch)
    assert job not in cluster.look("jobs")


@pytest.mark.parametrize("padding", [0, 5000])  # the log holds the smaller input
def test_a_cancelled_batch_names_its_unanswered_requests_without_its_input_file(cluster, padding):
    for name in cluster.names():
        cluster.look("pause", name)
    _, file = upload(cluster, jsonl([request("a", user="x" * padding), request("b")]))
    _, batch = create(cluster, file["id"])
    call(cluster, f"DELETE /v1/files/{file['id']}")
    _, batch = call(cluster, f"POST /v1/batches/{batch['id']}/cancel")
    for name in cluster.names():
        cluster.look("resume", name)
    assert (batch["status"], batch["output_file_id"], batch["request_counts"]["failed"]) == ("cancelled", None, 2)
    found = [
        (one["custom_id"], one["response"], one["error"]["code"]) for one in lines(cluster, batch["error_file_id"])
    ]
    assert found == [("a", None, "batch_cancelled"), ("b", None, "batch_cancelled")]


def test_a_bad_file_makes_a_failed_batch_and_a_bad_form_no_file(cluster):
    _, file = upload(cluster, jsonl([request("a", model="none"), request("a", model="none")]), idempotency_key="k")
    assert upload(cluster, b"other", idempotency_key="k")[0] == 409
    assert upload(cluster, b"x" * 10_000, purpose=b"fine-tune")[1]["error"]["param"] == "purpose"
    assert call(cluster, "GET /v1/files?purpose=batch")[1]["data"] == [file]
    _, batch = create(cluster, file["id"])
    assert [(one["line"], one["code"]) for one in batch["errors"]["data"]] == [
        (1, "model_not_found"),
        (2, "duplicate_custom_id"),
    ]
    assert call(cluster, "GET /v1/batches?limit=1", node=1)[1]["data"] == [batch]
    assert (batch["status"], call(cluster, f"POST /v1/batches/{batch['id']}/cancel")[0]) == ("failed", 409)


def test_a_placeholder_is_the_nodes_own_user_and_others_see_nothing(cluster):
    _, file = upload(cluster, jsonl([request("a")]))
    _, batch = create(cluster, file["id"])
    key = cluster.json("token", "new", "--http", "bob", "--role", "admin")["token"]
    until(lambda: call(cluster, "GET /v1/files", key=key)[0] == 200, "the key")
    assert (
        call(cluster, "GET /v1/files", key=key)[1]["data"] == call(cluster, "GET /v1/batches", key=key)[1]["data"] == []
    )
    for line in (
        f"GET /v1/files/{file['id']}/content",
        f"DELETE /v1/files/{file['id']}",
        f"GET /v1/batches/{batch['id']}",
    ):
        assert call(cluster, line, key=key)[0] == 404
    assert create(cluster, file["id"], key=key)[0] == 404
    assert call(cluster, "GET /v1/files", key=key[:-1])[0] == 401
    assert call(cluster, "GET /v1/files", x_forwarded_for="elsewhere")[0] == 401
    assert call(cluster, "POST /v2/repository/models/tiny/unload", {})[0] == 401
