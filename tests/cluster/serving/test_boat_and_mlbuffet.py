# The lines of the manuals of Boat and MLBuffet, as curl sends them, and durable requests, on real
# nodes. With IDUNNO_LONG there are seven, of which three die.
from __future__ import annotations

import http.client
import json
import os
import re
import shlex
import shutil
import subprocess
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from onnx import TensorProto, helper
from PIL import Image

from idunno.models.examples import example_or_path
from idunno.node.directory.identity import running_pid
from tests.cluster.harness import Cluster, free_ports, until
from tests.needs import needs

pytestmark = pytest.mark.cluster
needs_curl = needs("curl")

NODES = 7 if os.environ.get("IDUNNO_LONG") else 3
PROTOCOLS = ("boat", "mlbuffet", "mlbuffet2")
JSON = "-H 'Content-Type: application/json'"
DICE = """
import uuid

def predict(batch: list[str]):
    if "bad" in batch:
        raise ValueError("no such word")
    return [f"{text} {uuid.uuid4()}" for text in batch]
"""
"""It never answers the same twice."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(NODES)
    ports = iter(range(first := free_ports(4 * NODES), first + 4 * NODES))
    cluster.at = {}
    for name in cluster.names():
        at = cluster.at[name] = {kind: f"127.0.0.1:{next(ports)}" for kind in ("own", *PROTOCOLS)}
        cluster.configure(name, http=[at["own"], *(f"{protocol}@{at[protocol]}" for protocol in PROTOCOLS)])
    with cluster:
        dice = tmp_path_factory.mktemp("models") / "dice.py"
        dice.write_text(DICE)
        for name, path in ("echo", "example:echo"), ("dice", str(dice)):
            cluster.look("deploy", name, path, "--workers", "1")
        for name in ("iris", "diabetes"):
            cluster.look("deploy", f"{name}.onnx", f"example:{name}", "--workers", "1")
        for at in cluster.at.values():
            until(lambda at=at: call(at["own"], "GET", "/v2/models/diabetes.onnx/ready")[0] == 200, "the routes")
        yield cluster


def read(status, text):
    return int(status), json.loads(text) if text.startswith(("[", "{")) else text


def curl(line, folder=None):
    words = ["curl", "-sS", "--noproxy", "*", "-w", "%{http_code}", *shlex.split(line)]
    said = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=True, timeout=120).stdout
    return read(said[-3:], said[:-3])


def call(address, method, path, body=None, **headers):
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request(method, path, body and json.dumps(body), {k.replace("_", "-"): v for k, v in headers.items()})
    answer = connection.getresponse()
    found = read(answer.status, answer.read().decode())
    connection.close()
    return found


def envelope(text="OK", **more):
    return 200, {"http_status": {"code": 200, "description": text, "name": "OK"}, **more}


def refused(answer):
    status, body = answer
    assert body["http_status"]["code"] == status
    return status, body["http_status"]["description"]


@needs_curl
def test_boats_manual(cluster) -> None:
    boats = [at["boat"] for at in cluster.at.values()]
    assert curl(f"-X GET {boats[0]}") == (200, "Hello from Boat API")
    leaders = [name for name, at in cluster.at.items() if curl(f"-X GET {at['boat']}/status")[1]["is_leader"]]
    assert leaders == [cluster.scheduler()]
    answer = curl(f"""-X POST -d '{{ "input": "Hello" }}' {JSON} {boats[2]}/predict""")
    assert answer == (200, {"query_id": 0, "output": "b'Hello'", "default": False})
    until(
        lambda: '"gateway_query_id": "0"' in (cluster.directory / "n3" / "logs" / "node.jsonl").read_text(),
        "the line in the log",
    )
    assert curl(f"-d 'any text' {boats[0]}/predict")[1] == {"query_id": 1, "output": "b'any text'", "default": False}
    for line in ("-X POST %s/predict", "%s/predict", "%s/other", """-d '{"cmd": "x"}' %s/control""", "-d { %s/control"):
        assert curl(line % boats[0]) == (400, "")
    key = cluster.json("token", "new", "--http", "ann")["token"]
    exit_as_ann = f"""-d '{{"cmd": "exit"}}' -H 'Authorization: Bearer {key}' {boats[0]}/control"""
    assert until(lambda: (status := curl(exit_as_ann)[0]) != 401 and status, "the key") == 403


@needs_curl
def test_mlbuffets_manual(cluster) -> None:
    host = f"http://{cluster.at['n1']['mlbuffet']}"
    models = f"{host}/api/v1/models"
    assert curl(f"{host}/") == envelope(
        "Greetings from MLBuffet - Inferrer, the Machine Learning model server. For more information, visit /help"
    )
    assert "/api/v1/train" in curl(f"{host}/help")[1]
    assert curl(f"""-X POST {JSON} --data '{{"data": ["ONE", "TWO"]}}' {host}/api/test/sendtomodelhost""") == envelope()
    assert curl(f"-X GET {models}") == envelope(model_list=["diabetes.onnx", "dice", "echo", "iris.onnx"])
    shown = curl(f"-X GET {models}/iris.onnx")[1]
    assert (shown["input_name"], shown["num_inputs"], shown["output_name"]) == ("X", 4, "output_label")
    assert shown["description"].startswith("The species of an iris")
    assert curl(f"""-X POST {JSON} --data '{{"model_description":"Clasificación"}}' {models}/iris.onnx""") == envelope()
    listed = curl(f"-X GET http://{cluster.at['n2']['mlbuffet']}/api/v1/models/information")[1]["model_list"]
    assert listed[::3] == [
        {"description": "", "model": "diabetes.onnx"},
        {"description": "Clasificación", "model": "iris.onnx"},
    ]

    def ask(body, model="iris.onnx"):
        return curl(f"-X GET {JSON} --data '{body}' {models}/{model}/prediction")

    assert ask('{"values":[2, 5, 1, 4]}') == envelope("Prediction successful", values=[1])
    assert ask(json.dumps({"values": [0] * 10}), "diabetes.onnx")[1]["values"] == [[pytest.approx(152.13, abs=0.01)]]
    assert refused(ask("{")) == (422, "No json data {values:[...]} or file provided")
    assert refused(ask('{"values": 2}')) == (422, "New observation is not a list enclosed by squared brackets")
    status, why = refused(ask('{"values": [2, 5]}'))
    assert (status, why[:37]) == (404, "iris.onnx does not support this input")
    assert refused(ask("{}", "x.onnx"))[0] == 404
    assert "model_request_operations_total 5" in curl(f"{host}/metrics")[1]


@needs_curl
def test_mlbuffet_uploads_a_model_for_images_and_deletes_it(cluster, tmp_path) -> None:
    model = f"http://{cluster.at['n1']['mlbuffet']}/api/v1/models/dog_model.onnx"
    takes = helper.make_tensor_value_info("picture", TensorProto.FLOAT, ["N", 3, 8, 8])
    gives = helper.make_tensor_value_info("colour", TensorProto.FLOAT, ["N", 3])
    mean = helper.make_node("ReduceMean", ["picture"], ["colour"], axes=[2, 3], keepdims=0)
    made = helper.make_model(
        helper.make_graph([mean], "dog", [takes], [gives]), opset_imports=[helper.make_opsetid("", 13)], ir_version=8
    )
    (tmp_path / "model").write_bytes(made.SerializeToString())
    Image.new("RGB", (8, 8), (200, 100, 7)).save(tmp_path / "dog.png")
    assert refused(curl(f"-X PUT -F other=@model {model}", tmp_path)) == (422, "No file path (named 'path') specified")
    assert refused(curl(f"-X PUT -F path=@model {model}.txt", tmp_path))[0] == 415
    assert refused(curl(f"-X PUT -F path=@model -H 'Via: proxy' {model}", tmp_path))[0] == 401
    assert curl(f"-X PUT -F path=@model {model}", tmp_path)[0] == 201
    answer = curl(f"-X GET -F file=@dog.png {model}/prediction", tmp_path)
    assert answer == envelope("Prediction successful", values=[[200, 100, 7]])
    assert curl(f"-X DELETE {model}") == (200, "")
    assert refused(curl(f"-X DELETE {model}"))[0] == 404


@needs_curl
def test_mlbuffet_trains_with_files_that_keep_their_names(cluster, tmp_path) -> None:
    host = f"http://{cluster.at['n1']['mlbuffet']}/api/v1"
    shutil.copy(example_or_path("example:iris"), tmp_path / "mis datos.bin")
    (tmp_path / "fit.py").write_text("import shutil\nshutil.copyfile('mis datos.bin', 'trained.onnx')\n")
    (tmp_path / "needs.txt").write_text("# nothing\n")
    line = f"-X POST {host}/train/trained.onnx -F script=@fit.py -F requirements=@needs.txt"
    assert refused(curl(line, tmp_path)) == (422, "No data provided with name 'dataset'")
    status, answer = curl(f"{line} -F 'dataset=@mis datos.bin'", tmp_path)
    assert (status, answer["http_status"]["description"]) == (200, "Training container created and running!")
    cluster.look("trainings", answer["training"])
    ask = f"""-d '{{"values": [2, 5, 1, 4]}}' {host}/models/trained.onnx/prediction"""
    assert until(lambda: curl(ask)[1].get("values"), "the trained model") == [1]


@needs_curl
def test_mlbuffet_2_keeps_the_versions_of_a_tag(cluster, tmp_path) -> None:
    tag = f"http://{cluster.at['n2']['mlbuffet2']}/api/v1/models/my-tag"
    iris, diabetes = (example_or_path(f"example:{name}").read_bytes() for name in ("iris", "diabetes"))
    (tmp_path / "año 1.onnx").write_bytes(iris)
    (tmp_path / "dataset").write_bytes(diabetes)
    (tmp_path / "fit.py").write_text("import shutil, sys\nshutil.copyfile('dataset.csv', 'out.onnx')\nsys.exit()\n")
    (tmp_path / "needs.txt").write_text("# nothing\n")

    def fetch(line):
        assert curl(f"-o fetched {line}", tmp_path)[0] == 200
        return (tmp_path / "fetched").read_bytes()

    assert refused(curl(f"-F path=@fit.py {tag}", tmp_path))[0] == 415
    upload = f"-F 'path=@año 1.onnx' -F library_version=onnx -F model_description=first {tag}"
    assert refused(curl(upload, tmp_path)) == (201, "File año 1.onnx saved with the tag my-tag")
    assert curl(f"{tag}/information")[1]["tag_list_versions"]["1"]["description"] == "first"
    files = "-F script=@fit.py -F requirements=@needs.txt -F 'dataset=@dataset;filename=mine.csv'"
    cluster.look("trainings", curl(f"{files} {tag.replace('models', 'train')}/out.onnx", tmp_path)[1]["training"])
    shown = curl(f"{tag}/information")[1]
    assert [one["file"] for one in shown["tag_list_versions"].values()] == ["año 1.onnx", "my-tag.onnx"]
    assert (shown["default_version"], fetch(tag), fetch(f"{tag}:1")) == (2, diabetes, iris)

    assert refused(curl(f"""-d '{{"default": "1"}}' {tag}/default""")) == (422, "Default value must be an integer")
    assert [refused(curl(f"""-d '{{"default": {to}}}' {tag}/default"""))[0] for to in (0, 9, 1)] == [404, 404, 200]
    assert curl(f"""-d '{{"values": [2, 5, 1, 4]}}' {tag}/prediction""")[1]["values"] == [1]
    assert fetch(f"http://{cluster.at['n2']['mlbuffet']}/api/v1/models/my-tag:default") == iris
    assert [refused(curl(f"{tag}:{version}"))[0] for version in (0, 9, "x")] == [404] * 3

    key = f"-H 'Authorization: Bearer {cluster.json('token', 'new', '--http', 'eva')['token']}'"
    assert refused(curl(f"-H 'Via: proxy' {tag}"))[0] == 401
    assert until(lambda: (status := curl(f"-X DELETE {key} {tag}")[0]) != 401 and status, "the key") == 403
    assert curl(f"-H 'Via: proxy' {key} {tag}")[0] == 403  # as with `idunno get`
    assert refused(curl(f"-X DELETE {tag}:2"))[0] == 501
    assert curl(f"-X DELETE -D headers {tag}", tmp_path) == envelope("Tag my-tag removed successfully")
    assert "idunno-note: deleted from my-tag: versions 1, 2" in (tmp_path / "headers").read_text()


@needs_curl
def test_a_model_of_several_files_is_downloaded_as_an_archive(cluster, tmp_path) -> None:
    (folder := tmp_path / "model").mkdir()
    shutil.copy(example_or_path("example:iris"), folder / "iris.onnx")
    (folder / "config.json").write_text(json.dumps({"notes": "x" * 300_000}))
    cluster.look("deploy", "folder", str(folder), "--workers", "1")
    assert curl(f"-OJ http://{cluster.at['n1']['mlbuffet2']}/api/v1/models/folder", tmp_path)[0] == 200
    with zipfile.ZipFile(tmp_path / "folder.zip") as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == {
            path.name: path.read_bytes() for path in folder.iterdir()
        }


def test_a_key_finds_its_answer_at_every_node_and_only_for_its_user(cluster) -> None:
    own = [at["own"] for at in cluster.at.values()]

    def ask(address, body=("a",), key="one", **headers):
        return call(address, "POST", "/models/dice", body, Idempotency_Key=key, **headers)

    with ThreadPoolExecutor() as threads:
        first, *others = threads.map(ask, own * 2)
    assert first[0] == 200
    assert others == [first] * len(others)
    job = first[1]["job"]
    assert call(own[1], "GET", f"/jobs/{job}") == (200, {**first[1], "state": "success"})
    assert cluster.job(job)["queries"] == 1
    assert ask(own[0], ["b"])[0] == 409
    assert ask(own[0], key=" ")[0] == 400
    bob = {"Authorization": f"Bearer {cluster.json('token', 'new', '--http', 'bob')['token']}"}
    assert until(lambda: ask(own[0], **bob)[1].get("job"), "the key") != job
    assert call(own[0], "GET", f"/jobs/{job}", **bob)[0] == 403

    long = ["x" * 5_000, "y"]  # neither input nor answer fits into the log
    assert [text[:-37] for text in ask(own[0], long, "long")[1]["outputs"]] == long
    status, failure = ask(own[0], ["bad"], "bad")
    assert 400 <= status < 500
    assert "no such word" in failure["error"]
    found = ask(own[1], ["bad"], "bad", Prefer="respond-async")[1]
    assert call(own[2], "GET", f"/jobs/{found['job']}")[1] == {**found, **failure, "state": "failed"}

    cluster.look("app", "set", "both", "dice", "echo", "--durable")
    answer = until(lambda: (found := call(own[0], "POST", "/models/both", ["a"]))[0] == 200 and found[1], "its route")
    assert answer["variants"] == ["dice@1", "echo@1"]
    assert call(own[1], "GET", f"/jobs/{answer['job']}")[1]["outputs"] == answer["outputs"]


def test_what_is_acknowledged_survives_nodes_that_die_and_is_answered_once(cluster) -> None:
    leader = cluster.scheduler()
    holders = [row["workers"] for row in cluster.json("models") if row["model"] == "dice"]
    dying = list(dict.fromkeys([leader, *re.findall(r'"(n\d)"', json.dumps(holders)), *cluster.names()]))[: NODES // 2]
    living = [at["own"] for name, at in cluster.at.items() if name not in dying]

    def ask(address, number, **headers):
        return call(address, "POST", "/models/dice", [f"q{number}"], Idempotency_Key=f"k{number}", **headers)

    channel = cluster.at[leader]["own"]
    answered = ask(channel, 0)
    assert call(channel, "POST", "/v2/repository/models/dice/unload")[0] == 200  # so that the others must wait
    until(lambda: call(channel, "POST", "/models/dice", ["x"])[0] == 503, "the unloaded model")
    stored = [ask(channel, number, Prefer="respond-async") for number in range(1, 21)]
    assert {(status, body["state"]) for status, body in stored} == {(202, "running")}
    cluster.look("cancel", cancelled := stored.pop()[1]["job"])
    for name in dying:
        cluster.kill(name)
    cluster.scheduler()
    assert call(living[0], "POST", "/v2/repository/models/dice/load") == (200, {})

    for number, (_, body) in enumerate(stored, 1):
        path = f"/jobs/{body['job']}"
        outputs = until(lambda path=path: call(living[0], "GET", path)[1].get("outputs"), "the answer")
        assert outputs[0].startswith(f"q{number} ")
        assert ask(living[1], number)[1]["outputs"] == outputs
    assert ask(living[0], 0) == answered
    assert call(living[0], "GET", f"/jobs/{cancelled}")[1]["code"] == "cancelled"


def test_mlbuffets_connection_test_needs_every_worker(cluster) -> None:
    cluster.up()
    scheduler = cluster.scheduler()
    workers = [name for name in cluster.names() if name != scheduler]

    def deal():
        with closing(http.client.HTTPConnection(cluster.at[scheduler]["mlbuffet"], timeout=30)) as connection:
            connection.request("POST", "/api/test/sendtomodelhost", json.dumps({"data": ["ONE", 2] * len(workers)}))
            response = connection.getresponse()
            return response.status, set(response.headers["idunno-note"].split("; "))

    until(lambda: deal() == (200, {f"{name} acknowledged 2" for name in workers}), "all workers")
    cluster.kill(workers[0])
    status, outcomes = deal()
    assert (status, f"{workers[0]} did not acknowledge" in outcomes) == (500, True)
    cluster.until_ports_are_free(workers[0])
    cluster.up()
    until(lambda: deal()[0] == 200, "the worker's return")


@needs_curl
def test_boats_exit_restarts_the_node_and_deletes_nothing(cluster) -> None:
    name = cluster.living()[-1]
    cluster.json("up", "--restart")
    before = running_pid(cluster.directory / name)
    assert curl(f"""-X POST -d '{{ "cmd": "exit" }}' {JSON} {cluster.at[name]["boat"]}/control""") == (200, "")
    until(lambda: running_pid(cluster.directory / name) not in (None, before), "a new process of the node")
    assert cluster.up()["started"] == 0
    line = f"""-d '{{"input": "again"}}' {cluster.at[name]["boat"]}/predict"""
    answer = until(lambda: (found := curl(line))[0] == 200 and found[1], "an answer")
    assert answer["output"] == "b'again'"
    assert answer["query_id"] > 0
