"""Deploys from a real MLflow server, and `apply` as it follows an alias."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import joblib
import numpy as np
import pandas
import pytest
from sklearn.linear_model import Ridge

import idunno
from tests.cluster.harness import CommandFailed, free_ports, until
from tests.connectors.servers import Server

pytestmark = pytest.mark.usefixtures("folder")

ROWS = pandas.DataFrame(np.random.default_rng(0).normal(size=(20, 3)), columns=list("abc"))
TABLES = {1: ROWS, 2: ROWS, 3: ROWS, 4: ROWS.rename(columns={"c": "other"})}
MODELS = {version: Ridge().fit(table, version * table["a"]) for version, table in TABLES.items()}
QUIET = {
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "DO_NOT_TRACK": "true",
    "MLFLOW_MODEL_CATALOG_URI": "",
    "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false",
}
FILE = """[models.churn]
path = "models:/churn@champion"
workers = 1
strict = true
canary = 50
rule = "errors=20%,time=1s"
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    home, port = tmp_path_factory.mktemp("mlflow"), free_ports(1)
    command = [sys.executable, "-m", "mlflow", "server", "--host", "127.0.0.1", "--port", port, "--workers", 1]
    command += ["--backend-store-uri", f"sqlite:///{home}/db"]
    server = Server(command, port, home / "log", cwd=home, start_new_session=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.connectors.servers.START_S", 180)
        for name, value in (QUIET | {"MLFLOW_TRACKING_URI": f"http://ann:hunter2@127.0.0.1:{port}"}).items():
            patch.setenv(name, value)
        try:
            with server:
                yield server
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.process.pid, signal.SIGKILL)  # its worker


@pytest.fixture(scope="module")
def registry(server):
    import mlflow.sklearn

    for version, model in MODELS.items():
        with mlflow.start_run():
            signature = mlflow.models.infer_signature(TABLES[version], model.predict(TABLES[version]))
            mlflow.sklearn.log_model(
                model,
                name="model",
                registered_model_name="churn",
                signature=signature,
                pip_requirements=[],
                serialization_format="cloudpickle",
            )
    return mlflow.MlflowClient()


@pytest.fixture
def client(cluster):
    with idunno.connect(str(cluster.directory)) as client:
        yield client


def assert_serves(client, version):
    np.testing.assert_allclose(np.ravel(client.predict("churn", ROWS).outputs), MODELS[version].predict(ROWS))


def test_each_form_of_uri_deploys_its_model_and_records_the_source(registry, cluster, client):
    registry.set_registered_model_alias("churn", "champion", "2")
    run = registry.get_model_version("churn", "3").run_id
    logged = registry.get_run(run).outputs.model_outputs[0].model_id
    joblib.dump(MODELS[1], "plain.joblib")
    registry.log_artifact(run, "plain.joblib", "files")
    forms = {
        f"runs:/{run}/model": 3,
        f"runs:/{run}/files/plain.joblib": 1,
        f"models:/{logged}": 3,
        "models:/churn/1": 1,
    }
    for uri, version in forms.items():
        assert client.deploy("churn", uri, workers=1).source == uri
        assert_serves(client, version)
    deployed = cluster.json("deploy", "churn", "models:/churn@champion", "--workers", "1", timeout_s=600)
    assert deployed["source"] == "models:/churn/2"
    assert_serves(client, 2)
    assert cluster.json("models", "churn")["source"] == "models:/churn/2"
    assert 'path = "models:/churn/2"' in client.export("cluster.toml")
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("MLFLOW_TRACKING_URI")
        assert client.apply("cluster.toml") == []


def test_missing_models_and_servers_are_named_without_the_password(registry, client, monkeypatch):
    run = registry.get_model_version("churn", "1").run_id
    for uri in ("models:/churn@nobody", "models:/other/1", f"runs:/{run}/nothing"):
        with pytest.raises(idunno.NotFound, match=uri):
            client.deploy("churn", uri)
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"http://ann:hunter2@127.0.0.1:{free_ports(1)}")
    with pytest.raises(idunno.Unavailable) as raised:
        client.deploy("churn", "models:/churn/1")
    assert "hunter2" not in str(raised.value)


def test_apply_follows_an_alias_through_replay_and_a_canary(registry, server, cluster, client):
    Path("cluster.toml").write_text(FILE)

    def move(version):
        registry.set_registered_model_alias("churn", "champion", str(version))
        return cluster.command("apply", "cluster.toml", timeout_s=600)  # workers install MLflow first

    def assert_unchanged(why):
        downloads = server.log.read_text().count("GET /api/2.0/mlflow-artifacts")
        said = cluster.command("apply", "cluster.toml")
        assert why in said
        assert "nothing to change" in said
        assert server.log.read_text().count("GET /api/2.0/mlflow-artifacts") == downloads > 0

    def is_promoted():
        for _ in range(20):
            client.predict("churn", ROWS)
        return client.model("churn").source == "models:/churn/2"

    assert "+ model churn" in move(1)
    assert_serves(client, 1)
    assert_unchanged("already serves")
    assert "as a canary" in move(2)
    assert_unchanged("is in a rollout")
    until(is_promoted, "the rule promotes the canary", timeout_s=90)
    move(3)
    client.rollback("churn")
    assert_unchanged("was rolled back")
    with pytest.raises(CommandFailed, match="strict refuses"):
        move(4)
    assert_unchanged("was refused")
    assert "as a canary" in move(1)
    assert "is rolled back, because" in move(2)
    assert "was refused" in move(4)
    assert_serves(client, 2)
