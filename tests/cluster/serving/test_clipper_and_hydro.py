# The lines of the manuals of Clipper and Hydro-serving, and their other routes, on a real node.
# tests/clients has Clipper's own client.
from __future__ import annotations

import base64
import http.client
import json
from collections import Counter
from functools import partial

import pytest

from tests.cluster.harness import until
from tests.cluster.protocols import speaking
from tests.support.python_models import write

pytestmark = pytest.mark.cluster

MODELS = {
    "pm_scikit.py": """
        def predict(batch: list[dict]):
            return [{"shared": len({*row["Title1"].split()} & {*row["Title2"].split()})} for row in batch]
    """,
    "pm_spark.py": """
        def predict(batch: list[dict]):
            return [{**row, "same": row["shared"] > 1} for row in batch]
    """,
    "iris.py": """
        import time

        def predict(batch: list):
            time.sleep(0.3 if [99] in batch else 0)
            return [str(int(row[-1])) for row in batch]
    """,
    "sizes.py": "def predict(batch: list[bytes]):\n    return [len(file) for file in batch]",
}


def call(address, path, body=None, method="POST", **headers):
    """The status, and the answer as JSON if it is that."""
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    return answer.status, json.loads(text) if text[:1] in "[{" else text


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    folder = tmp_path_factory.mktemp("models")
    write(folder, MODELS)
    with speaking("clipper", "clipper", "hydro", "hydro") as (cluster, addresses):
        for name in MODELS:
            cluster.look("deploy", name.removesuffix(".py"), str(folder / name))
        cluster.look("deploy", "diabetes", "example:diabetes")
        yield cluster, addresses


@pytest.fixture
def cluster(started):
    return started[0]


@pytest.fixture
def node(started):
    return [partial(call, address) for address in started[1]]


def test_clippers_manual_and_its_defaults(node) -> None:
    query, admin = node[0], lambda route, **given: node[1](f"/admin/{route}", given)
    version = {"model_name": "iris", "model_version": "20191113154121-e7d3ce"}
    more = {"labels": [], "input_type": "floats", "container_name": "x", "model_data_path": "", "batch_size": -1}
    added = {"name": "bentoml-test", "input_type": "f", "default_output": "default_pred"}
    assert admin("add_app", **added, latency_slo_micros=20_000_000)[0] == 200
    assert admin("add_app", **added, latency_slo_micros=1) == (400, "application 'bentoml-test' already exists")
    assert admin("add_model", **version, **more) == (
        200,
        "Successfully added model with name 'iris' and input type 'floats'",
    )
    assert admin("add_model_links", app_name="bentoml-test", model_names=["iris"])[0] == 200
    assert query("/bentoml-test/predict", {"input": [6.5, 3.0, 5.8, 2.2]}) == (
        200,
        {"query_id": 0, "output": 2, "default": False},
    )
    _, batch = query(
        "/bentoml-test/predict/", {"input_batch": [[1.0], [2.0, 3.0]], "version": version["model_version"]}
    )
    assert [(one["query_id"], one["output"]) for one in batch["batch_predictions"]] == [(1, 1), (2, 3)]
    status, refused = query("/bentoml-test/predict", {"input": "text"})
    assert (status, refused["error"]) == (400, "Json error")
    assert query("/bentoml-test/predict", {"input": [1.0], "version": "7"}) == (
        400,
        {"error": "Query processing error", "cause": "Requested version: 7 does not exist for model: iris"},
    )
    assert {"app:bentoml-test:num_predictions": {"count": "3"}} in query("/metrics", method="GET")[1]["counters"]

    admin("add_app", name="long", input_type="s", default_output="x" * 300, latency_slo_micros=1)
    assert admin("get_state", app_name="long") == (200, "x" * 300)
    admin("add_app", name="quick", input_type="floats", default_output="-1.0", latency_slo_micros=20_000)
    _, unlinked = query("/quick/predict", {"input": [1.0]})
    assert (unlinked["output"], unlinked["default_explanation"]) == (-1.0, "No connected models found for query")
    admin("add_model_links", app_name="quick", model_names=["iris"])
    _, late = query("/quick/predict", {"input": [99.0]})
    assert (late["default"], late["default_explanation"][-11:]) == (True, "latency SLO")
    assert admin("delete_versioned_model", **version)[0] == 200
    assert query("/bentoml-test/predict", {"input": [1.0]})[1]["output"] == "default_pred"


def test_clipper_takes_bytes_for_a_model_that_idunno_has_deployed(node) -> None:
    ask, two = node[0], base64.b64encode(b"\xff\0").decode()
    ask("/admin/add_app", {"name": "b", "input_type": "bytes", "default_output": "0", "latency_slo_micros": 10**7})
    ask("/admin/add_model_links", {"app_name": "b", "model_names": ["sizes"]})
    assert ask("/b/predict", {"input": two})[1]["output"] == 2
    assert [one["output"] for one in ask("/b/predict", {"input_batch": [two, two]})[1]["batch_predictions"]] == [2, 2]


def test_a_durable_query_of_clipper_is_answered_by_the_version_that_it_names(node, cluster) -> None:
    ask, more = node[0], {"model_name": "which", "labels": [], "input_type": "d", "container_name": "", "batch_size": 1}
    for name in ("diabetes", "iris"):
        cluster.look("deploy", "which", f"example:{name}")
        ask("/admin/add_model", more | {"model_version": name})
    ask("/admin/add_app", {"name": "w", "input_type": "d", "default_output": "0", "latency_slo_micros": 10**7})
    ask("/admin/add_model_links", {"app_name": "w", "model_names": ["which"]})
    status, answer = ask("/w/predict", {"input": [0.0] * 10, "version": "diabetes"}, **{"Idempotency-Key": "1"})
    assert (status, answer.get("default")) == (200, False), answer


def test_a_request_through_a_proxy_changes_nothing_without_a_key(node) -> None:
    assert node[1]("/admin/delete_app", {"name": "b"}, Via="1.1 proxy")[0] == 401
    assert node[2]("/api/v1/pipelines", {"name": "p", "chain": ["sizes/x"]}, Via="1.1 proxy")[0] == 401


def test_users_do_not_get_in_the_way_of_each_others_clipper_versions(node, cluster) -> None:
    key = cluster.json("token", "new", "--http", "bob")["token"]
    own, bobs = node[1], partial(node[1], Authorization=f"Bearer {key}")
    until(lambda: bobs("/admin/ping", method="GET")[0] == 200, "the key")
    version = {"model_name": "pm_spark", "model_version": "one", "input_type": "s"}
    more = {"labels": [], "container_name": "x", "batch_size": -1}
    assert own("/admin/add_model", version | more)[0] == 200
    assert bobs("/admin/add_model", version | more | {"model_version": "two"})[0] == 403
    assert own("/admin/get_model", version | {"model_version": "two"}) == (200, {})
    bobs("/admin/add_app", {"name": "bobs", "input_type": "s", "default_output": "0", "latency_slo_micros": 1})
    assert bobs("/admin/add_model_links", {"app_name": "bobs", "model_names": ["pm_spark"]})[0] == 200
    cluster.look("app", "set", "by-hand", "sizes", "--label", "clipper-container=x", "--label", "hydro=service")
    assert own("/admin/get_all_models", {"verbose": True})[0] == 200
    assert "by-hand" not in str(node[2]("/api/v1/modelService", method="GET"))
    assert own("/admin/delete_versioned_model", version)[0] == 200


def test_hydros_outputs_have_the_names_and_axes_of_the_signature(node) -> None:
    node[2]("/api/v1/pipelines", {"name": "progress", "chain": ["diabetes"]})
    row = [0.0] * 10
    for path in ("/gateway/servable/diabetes", "/gateway/application/progress"):
        one, batch = (node[2](path, {"X": given})[1] for given in (row, [row]))
        assert batch == {"variable": [one["variable"]]}


def test_hydros_manual(node) -> None:
    manager, gateway = node[2:]
    chain = ["serving-customscikit/pm_scikit", "serving-localml-spark/pm_spark"]
    assert manager("/api/v1/pipelines", {"name": "endpointML", "transportType": "http", "chain": chain})[0] == 200
    listed = manager("/api/v1/pipelines", method="GET")[1]
    assert ("endpointML", chain, "http") in [(one["name"], one["chain"], one["transportType"]) for one in listed]
    rows = [
        {"Title1": "red wool hat", "ItemSpecifics1": "", "Title2": "wool hat", "ItemSpecifics2": ""},
        {"Title1": "lamp", "ItemSpecifics1": "", "Title2": "chair", "ItemSpecifics2": ""},
    ]
    assert gateway("/api/v1/serve/endpointML", rows) == (
        200,
        [{"shared": 2, "same": True}, {"shared": 0, "same": False}],
    )
    assert gateway("/gateway/application/endpointML", rows[0]) == (200, {"shared": 2, "same": True})
    status, refused = gateway("/api/v1/serve/endpointML", [{"Title1": "hat"}])
    assert (status >= 400, refused[:45]) == (True, "stage 1 (pm_scikit) of application endpointML")
    assert manager("/api/v1/pipelines/endpointML", method="DELETE")[0] == 200
    assert gateway("/api/v1/serve/endpointML", rows) == (404, "Wrong Endpoint name")
    assert gateway("/gateway/application/endpointML", rows[0])[1]["error"] == "NotFound"


def test_hydros_services_weights_and_endpoints_go_by_ids(node) -> None:
    def ask(path, body=None, method="POST"):
        status, answer = node[2](f"/api/v1/{path}", body, method)
        assert status == 200, answer
        return answer

    assert all("2000" < one["created"] <= one["updated"] for one in ask("model", method="GET"))
    runtime = ask("model/buildByName", {"modelName": "pm_spark"})
    assert ask(f"modelRuntime/{runtime['modelId']}/last?maximum=1", method="GET") == [runtime]
    spark = ask("modelService", {"serviceName": "pm_spark", "modelRuntimeId": runtime["id"]})["serviceId"]
    scikit = ask("modelService/pm_scikit", method="GET")["serviceId"]
    assert [one["status"] for one in ask(f"modelService/instances/{spark}", method="GET")] == ["UP"]
    row = {"Title1": "a", "Title2": "a", "shared": 5}
    assert ask("modelService/serve/pm_scikit/0.0.1", [row]) == [{"shared": 1}]

    weights = [{"serviceId": spark, "weight": 75}, {"serviceId": scikit, "weight": 25}]
    weighted = ask("weightedServices", {"serviceName": "ab", "weights": weights})
    assert ask("weightedServices", method="GET") == [{"id": weighted["id"], "serviceName": "ab", "weights": weights}]
    answers = [ask("weightedServices/serve", {"id": weighted["id"], "data": [row]}) for _ in range(8)]
    assert Counter(answer[0]["shared"] for answer in answers) == {5: 6, 1: 2}

    pipeline = ask("pipelines", {"name": "both", "stages": [{"serviceId": scikit}, {"serviceId": spark}]})
    assert [stage["serviceId"] for stage in pipeline["stages"]] == [scikit, spark]
    endpoint = ask("endpoints", {"name": "shop", "currentPipelineId": pipeline["pipelineId"]})
    expected = [{"shared": 1, "same": False}]
    assert ask("serve/shop", [row]) == ask(f"pipelines/serve/{pipeline['pipelineId']}", [row]) == expected
    ask(f"endpoints/{endpoint['endpointId']}", method="DELETE")
    assert ask("endpoints", method="GET") == []
