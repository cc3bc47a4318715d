from __future__ import annotations

import base64
import http.client
import io
import json
import os
import re
from contextlib import closing
from pathlib import Path
from unittest.mock import patch
from urllib.parse import quote

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import idunno
from idunno.base.errors import InvalidArgument
from idunno.models.examples import example_or_path
from tests.cluster.harness import Cluster, CommandFailed, free_ports, until
from tests.connectors import seaweed
from tests.connectors.s3.conftest import Line

pytestmark = pytest.mark.cluster

IRIS = example_or_path("example:iris").read_bytes()
ROWS = "sepal_length,sepal_width,petal_length,petal_width\n5.1,3.5,1.4,0.2\n6.7,3.0,5.2,2.3\n"
PROTOCOLS = ("", "mlbuffet@", "clipper@")


@pytest.fixture(scope="module")
def cluster(s3_server, tmp_path_factory):
    """The node has credentials too. It would reach the server through `cluster.line`."""
    with Cluster(1) as cluster, closing(Line(s3_server.endpoint)) as cluster.line:
        cluster.models, first = tmp_path_factory.mktemp("models"), free_ports(len(PROTOCOLS))
        cluster.ports = {protocol: first + at for at, protocol in enumerate(PROTOCOLS)}
        addresses = [f"{protocol}127.0.0.1:{port}" for protocol, port in cluster.ports.items()]
        settings = cluster.directory / "n1" / "node.toml"
        others = re.sub(r"(?m)^(http|models) *=.*\n", "", settings.read_text())
        settings.write_text(f'http = {json.dumps(addresses)}\nmodels = "{cluster.models}"\n{others}')
        cluster.kill("n1")
        variables = {name: value for name, value in os.environ.items() if not seaweed.is_foreign(name)}
        with patch.dict(os.environ, variables | seaweed.environment(cluster.line.endpoint), clear=True):
            cluster.up()
        with idunno.connect(cluster.directory) as cluster.client:
            cluster.client.deploy("iris", "example:iris")
            yield cluster


def test_parts_in_a_bucket_are_scored_into_it(cluster, s3):
    s3.store.put("in/day=1/a.csv", ROWS.encode())
    s3.store.put("in/day=2/a.csv", ROWS.encode())
    done = json.loads(
        cluster.look("infer", "iris", f"{s3.url}/in", "-o", f"{s3.url}/out.parquet", "--keep", "day", "--json")
    )
    assert (done["succeeded"], done["output"]) == (4, f"{s3.url}/out.parquet")
    table = pq.read_table(pa.BufferReader(s3.store.get("out.parquet").bytes()))
    local = cluster.client.predict("iris", [[5.1, 3.5, 1.4, 0.2], [6.7, 3.0, 5.2, 2.3]] * 2).to_arrow()
    assert table.to_pydict() | {"query": [0, 1, 2, 3]} == local.to_pydict() | {"day": [1, 1, 2, 2]}
    cluster.look("results", done["job"], "-o", f"{s3.url}/out.jsonl")
    assert bytes(s3.store.get("out.jsonl").bytes()).decode() == cluster.look("results", done["job"])


def test_a_wrong_target_is_refused_before_there_is_a_job(cluster, s3):
    s3.store.put("a.csv", ROWS.encode())
    jobs = len(cluster.client.jobs())
    for target, message in [("s3://missing/a.csv", "no bucket missing"), (f"{s3.url}/a.csv", "overwrite the input")]:
        with pytest.raises(CommandFailed, match=message):
            cluster.look("infer", "iris", f"{s3.url}/a.csv", "-o", target)
    assert len(cluster.client.jobs()) == jobs


def test_results_never_replace_their_input_and_are_kept_when_a_write_fails(cluster, s3, line):
    s3.store.put("a.csv", ROWS.encode())
    job = cluster.client.infer("iris", f"{s3.url}/a.csv")
    for save in (job.save, lambda url: cluster.client.save_results(job.id, url)):
        with pytest.raises(InvalidArgument, match="overwrite the input"):
            save(f"{s3.url}/a.csv")
    with (
        patch("idunno.client.jobs.connectors.Target.check"),
        patch.object(line, "on_bytes", lambda count: True),
        pytest.raises(CommandFailed, match=f"(?s)`idunno results {job.id} --output {s3.url}/b.csv`.*not available"),
    ):
        cluster.look("results", job.id, "-o", f"{s3.url}/b.csv")
    job.save(f"{s3.url}/b.csv")
    assert bytes(s3.store.get("b.csv").bytes()).count(b"\n") == 3


def test_a_cluster_file_deploys_from_a_bucket_when_the_objects_change(cluster, s3, tmp_path):
    s3.store.put("model/iris.onnx", IRIS)
    (file := tmp_path / "cluster.toml").write_text(f'[models.fetched]\npath = "{s3.url}/model"\n')
    assert [change.action for change in cluster.client.apply(file)] == ["add"]
    assert cluster.client.apply(file) == []
    s3.store.put("model/model.toml", b"top_k = 1")
    assert [change.action for change in cluster.client.apply(file, dry_run=True)] == ["change"]


def test_other_commands_say_what_to_use(cluster, s3):
    for words, message in [
        (("predict", "iris", f"{s3.url}/a.csv"), "use `idunno infer`"),
        (("predict", "iris", "[1, 2, 3, 4]", "-o", f"{s3.url}/a.csv"), "use `idunno infer`"),
        (("deploy", "other", "gs://data/a.onnx"), "cannot be deployed from gs://"),
        (("infer", "iris", f"{s3.url}/missing.csv"), "no object at or below"),
    ]:
        with pytest.raises(CommandFailed, match=message):
            cluster.look(*words)
    with pytest.raises(InvalidArgument, match="use `infer`"):
        cluster.client.predict("iris", s3.url)


def form(**files):
    """By field: a file's name and content."""
    body = io.BytesIO()
    for field, (name, content) in files.items():
        named = f'; filename="{name}"' if name else ""
        body.write(
            f'--edge\r\nContent-Disposition: form-data; name="{field}"{named}\r\n\r\n'.encode() + content + b"\r\n"
        )
    return body.getvalue() + b"--edge--\r\n"


def test_no_user_makes_a_node_read_a_bucket(cluster, s3):
    """Each route that deploys or starts a job gets a URL as a file's name and content."""
    s3.store.put("iris.onnx", IRIS)
    s3.store.put("a.csv", ROWS.encode())
    model, table = f"{s3.url}/iris.onnx", f"{s3.url}/a.csv"
    key = cluster.client.new_http_key("bob").token

    def send(protocol, line, body):
        kind = "multipart/form-data; boundary=edge" if body.startswith(b"--edge") else "application/json"
        with closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[protocol], timeout=30)) as connection:
            connection.request(*line.split(), body, {"Authorization": f"Bearer {key}", "Content-Type": kind})
            response = connection.getresponse()
            return response.status, response.read().decode()

    until(lambda: send("", "POST /api/score/iris?file=a.csv", ROWS.encode())[0] == 200, "the key")
    version = {"model_name": "clip", "model_version": "1", "num_replicas": 1, "api": "", "is_file": True}
    load = {"parameters": {f"file:1/{model}": base64.b64encode(model.encode()).decode()}}
    for protocol, line, body in [
        ("", f"POST /api/score/iris?file={quote(table, safe='')}", table.encode()),
        ("", f"POST /api/deploy/bobs?file={quote(model, safe='')}", model.encode()),
        ("", f"POST /api/deploy/bobs?folder={quote(s3.url, safe='')}", form(file=("iris.onnx", model.encode()))),
        ("", "POST /api/deploy/bobs?folder=s3:", form(file=(model.removeprefix("s3:"), model.encode()))),
        ("", "POST /v2/repository/models/bobs/load", json.dumps(load).encode()),
        ("", "POST /models/iris", json.dumps(table).encode()),
        ("mlbuffet@", f"PUT /api/v1/models/{quote(model, safe='')}", form(path=(model, model.encode()))),
        (
            "clipper@",
            "POST /admin/deploy_model",
            form(request=("", json.dumps(version | {"input_type": "doubles"}).encode()), **{model: (model, b"x")}),
        ),
    ]:
        status, text = send(protocol, line, body)
        assert status == 400, (line, text)
    (cluster.models / "linked.onnx").symlink_to(model)
    (cluster.models / "named.toml").write_text(f'[models.named]\npath = "{model}"\n')
    (cluster.models / "s3:" / seaweed.BUCKET / s3.prefix).mkdir(parents=True)
    (cluster.models / "watched.onnx").write_bytes(IRIS)
    until(lambda: "watched" in [one.model for one in cluster.client.models()], "the folder's model")
    assert cluster.line.connections == 0


def test_a_path_is_never_a_url(cluster, s3, line):
    """Routes and the model folder give the client paths, whatever their names."""
    for method in (cluster.client.deploy, cluster.client.infer):
        with pytest.raises(FileNotFoundError):
            method("iris", Path(f"{s3.url}/a.csv"))
    assert line.connections == 0
