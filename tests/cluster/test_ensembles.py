"""Ensembles, their accuracy, and contributions, with real models on two nodes."""

from __future__ import annotations

import http.client
import json
import pickle
from contextlib import closing

import numpy as np
import pandas as pd
import pytest

import idunno
from idunno.base.errors import InvalidArgument, NotFound
from tests.cluster.harness import Cluster, CommandFailed, until

pytestmark = pytest.mark.cluster

_random = np.random.default_rng(0)
TABLE = pd.DataFrame(_random.normal(size=(60, 2)).round(2), columns=["age", "spend"])
LABELS = np.where(TABLE.age + _random.normal(size=60) > 0, "yes", "no")
TENSORS = {"inputs": [{"name": "input", "datatype": "FP64", "shape": [60, 2], "data": TABLE.to_numpy().tolist()}]}
ON = {"contributions": True}


@pytest.fixture(scope="module")
def models():
    from sklearn import ensemble, linear_model, tree

    found = {
        "linear": linear_model.LogisticRegression(),
        "tree": tree.DecisionTreeClassifier(max_depth=2, random_state=0),
    }
    found["soft"] = ensemble.VotingClassifier(list(found.items()), voting="soft", weights=[0.7, 0.3])
    return {name: model.fit(TABLE, LABELS) for name, model in found.items()}


@pytest.fixture(scope="module")
def cluster(models, tmp_path_factory):
    folder = tmp_path_factory.mktemp("models")
    with Cluster(2) as cluster, idunno.connect(cluster.directory / "n1") as client:
        cluster.client, cluster.models, cluster.http = client, folder, cluster.members()[0]["http"]
        for name in ("linear", "tree"):
            (folder / f"{name}.pkl").write_bytes(pickle.dumps(models[name]))
            (folder / f"{name}.requirements.txt").touch()  # the node's packages
            client.deploy(name, folder / f"{name}.pkl", workers=1)
        cluster.look("app", "set", "soft", "mean:linear=0.7,tree=0.3")
        yield cluster


def ask(cluster, path, body=None):
    with closing(http.client.HTTPConnection(cluster.http, timeout=60)) as connection:
        connection.request("GET" if body is None else "POST", path, body and json.dumps(body))
        content = connection.getresponse().read().decode()
    return json.loads(content) if content.startswith("{") else content


def tensors(cluster, name, **more):
    response = ask(cluster, f"/v2/models/{name}/infer", TENSORS | more)
    assert "outputs" in response, response
    return {one["name"]: np.reshape(one["data"], one["shape"]) for one in response["outputs"]}


def labelled(client, name, **options):
    return {"request": client.predict(name, TABLE.to_dict("records"), **options).row_ids, "label": LABELS.tolist()}


@pytest.mark.lengthy
def test_a_mean_equals_scikit_learn_as_rows_and_as_tensors(cluster, models):
    table, found = cluster.client.predict("soft", TABLE).to_pandas(), tensors(cluster, "soft")
    assert list(table.label) == list(found["label"]) == list(models["soft"].predict(TABLE))
    for probabilities in (table[["probability_no", "probability_yes"]], found["probabilities"]):
        np.testing.assert_allclose(probabilities, models["soft"].predict_proba(TABLE))
    assert ask(cluster, "/v2/models/soft")["inputs"] == ask(cluster, "/v2/models/linear")["inputs"]


def test_an_application_has_accuracy_until_it_is_removed(cluster, models, tmp_path):
    client, correct = cluster.client, int((models["soft"].predict(TABLE) == LABELS).sum())
    cluster.look("track", "soft", "classification")
    labels = labelled(client, "soft")
    assert client.feedback("soft", labels).matched == 60
    assert f"60 labels: {correct / 60:.2%} correct" in cluster.look("models", "soft")
    assert 'idunno_accuracy{model="app:soft"' in ask(cluster, "/metrics")
    for command in ("drift", "rollback", "undeploy"):
        with pytest.raises(CommandFailed, match="soft is an application"):
            cluster.look(command, "soft")

    client.export(file := tmp_path / "cluster.toml")
    assert client.apply(file) == []
    client.remove_application("soft")
    assert [change.kind for change in client.apply(file)] == ["application", "tracking"]
    assert (client.accuracy("soft").days, client.feedback("soft", labels).unknown) == ([], 60)


def test_a_job_of_an_application_takes_labels(cluster, models):
    client = cluster.client
    client.track("soft", "classification")
    client.infer("soft", TABLE.assign(id=range(60)), keep="id").wait()
    assert client.feedback("soft", {"id": list(range(60)), "label": LABELS.tolist()}).matched == 60
    (day,) = client.accuracy("soft").days
    assert (day.version, day.accuracy) == (0, models["soft"].score(TABLE, LABELS))


def test_contributions_come_in_requests_tensors_and_jobs(cluster, models, tmp_path):
    client, expected = cluster.client, TABLE.to_numpy() * models["linear"].coef_
    found = tensors(cluster, "linear", parameters=ON)
    np.testing.assert_allclose(found["contributions"], expected)
    assert found["feature_names"][0].tolist() == ["age", "spend"]
    client.set_application("front", ["linear"], cache_s=60)
    for name in ("linear", "front"):
        plain = ask(cluster, f"/models/{name}?contributions=false", [1, 0])
        assert (list(plain["outputs"][0]), plain.get("note")) == (["label", "probabilities"], None)
        for query, body in ("?contributions=true", [1, 0]), ("", {"inputs": [[1, 0]], "parameters": ON}):
            (output,) = ask(cluster, f"/models/{name}{query}", body)["outputs"]
            assert output["contributions"] == {"age": models["linear"].coef_[0, 0], "spend": 0}
    TABLE.to_csv(rows := tmp_path / "rows.csv", index=False)
    cluster.look("infer", "linear", str(rows), "--param", "contributions=true", "-o", str(tmp_path / "out.csv"))
    np.testing.assert_allclose(
        pd.read_csv(tmp_path / "out.csv")[["contributions_age", "contributions_spend"]], expected
    )
    for name in ("tree", "soft"):
        assert "has no contributions" in ask(cluster, f"/models/{name}?contributions=true", [1, 0])["error"]
    with pytest.raises(InvalidArgument, match="has no contributions"):
        client.infer("tree", rows, params=ON)


def test_a_model_keeps_its_accuracy_behind_applications(cluster, models):
    client = cluster.client
    client.track("linear", "classification")
    client.set_application("routed", ["tree/label", "yes:linear,else:tree"])
    routed = int((models["tree"].predict(TABLE) == "yes").sum())
    found = client.feedback("linear", labelled(client, "routed"))
    assert (found.matched, found.unknown, found.unanswered) == (routed, 60 - routed, 0)

    client.set_application("linear", ["linear"], latency_ms=30_000, default=-1)
    with pytest.raises(NotFound, match="keeps no predictions"):
        client.feedback("app:linear", labelled(client, "linear"))
    assert client.feedback("linear", labelled(client, "linear", params=ON)).matched == 60

    client.deploy("linear", cluster.models / "tree.pkl", shadow=True, workers=1)
    labels = labelled(client, "linear")
    until(
        lambda: any(one.compared for one in client.application_stats(client.applications("linear")[1]).variants),
        "the shadow",
    )
    assert client.feedback("linear", labels).matched == 60
    online = {day.version: day.accuracy for day in client.accuracy("linear").online}
    assert online == {1: models["linear"].score(TABLE, LABELS), 2: models["tree"].score(TABLE, LABELS)}


def test_a_default_counts_against_the_application_and_not_for_its_model(cluster):
    client = cluster.client
    client.set_application("gone", ["tree"], default=-1)
    client.track("gone", "classification")
    client.undeploy("tree")
    found = client.feedback("gone", labelled(client, "gone"))
    assert (found.matched, found.unanswered) == (0, 60)
    assert "stage 1 (tree) of application soft" in ask(cluster, "/models/soft", [1, 0])["error"]
