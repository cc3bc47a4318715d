"""Deploys and cluster files for a name that has settings, on a real node."""

import tomllib

import pyarrow as pa
import pytest

import idunno
from tests.cluster.harness import Cluster

pytestmark = pytest.mark.cluster
MODEL = """
import os
VALUES = [os.environ["LIMIT"], os.getenv("TOKEN")]
def predict(batch: list):
    return [VALUES for _ in batch]
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with idunno.connect(cluster.directory) as client:
        client.set_secret("TOKEN", "first")
        yield client
        client.undeploy("m")


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/model.py").write_text(MODEL)
    return tmp_path / "project"


def test_a_command_keeps_the_flags_of_an_earlier_deploy(cluster, client, project):
    client.deploy("m", project, env={"LIMIT": "a 'b'"}, secrets=["TOKEN"], workers=1)
    assert "uses env.LIMIT, secret.TOKEN" in cluster.look("deploy", "m", str(project), "--dry-run")
    assert "version 2" in cluster.look("deploy", "m", str(project))
    assert client.predict("m", [1]).outputs == [["a 'b'", "first"]]
    assert client.model_settings("m").workers == 1
    assert "env.LIMIT = a 'b'" in cluster.look("models", "m")
    with pytest.raises(idunno.InvalidArgument, match="has secrets"):
        client.predictor("m", local=True)
    client.set_config("m", unset=["secret"])
    rows = pa.table({"a": [1]})
    assert "a 'b'" in str(client.predictor("m", local=True, sample=rows)(rows).to_pylist())


def test_the_secrets_and_ports_of_a_name_count_as_those_of_a_version(client, project):
    (project / "variables").write_text("KEY=hidden\n")
    client.set_config("m", env_file=project / "variables", network=[5432])
    client.put(project / "model.py", "model.py")
    with pytest.raises(idunno.InvalidArgument, match="sets the secret KEY"):
        client.deploy("m", project)
    with pytest.raises(idunno.InvalidArgument, match="a shadow would repeat"):
        client.deploy("m", project, shadow=True)
    with pytest.raises(idunno.PermissionDenied, match="others may change"):
        client.deploy("m", "sdfs:model.py")
    assert client.undeploy("m", dry_run=True).also_deleted == ["settings"]


def test_a_config_table_is_declarative(client, project):
    file = project.parent / "cluster.toml"

    def apply(text, **options):
        file.write_text(text)
        return [(change.action, change.kind) for change in client.apply(file, **options)]

    path, table = '[models.m]\npath = "project"\n', '[models.m.config]\nenv.LIMIT = "1"\nsecrets = ["TOKEN"]\n'
    with pytest.raises(idunno.NotFound, match="no secret ABSENT"):
        apply(table.replace("TOKEN", "ABSENT"), dry_run=True)
    assert apply(path + table, dry_run=True) == [("add", "config"), ("add", "model")]
    assert apply(table) == [("add", "config")]
    assert tomllib.loads(client.export()) == tomllib.loads(table)
    assert apply(table, prune=True) == []
    assert apply("", prune=True, dry_run=True) == [("remove", "model")]
    assert apply(path + table) == [("add", "model")]
    assert apply(path + table) == apply(path) == apply(client.export()) == []

    # The serving version cannot load with the renamed variable.
    client.set_secret("TOKEN", "second")
    (project / "model.py").write_text(MODEL.replace("LIMIT", "MOST"))
    assert apply(path + table.replace("LIMIT", "MOST")) == [("change", "config"), ("change", "model")]
    assert client.config("m").config.env == {"MOST": "1"}
    assert client.predict("m", [1]).outputs == [["1", "first"]]


def test_a_redeploy_keeps_the_app_beside_a_model_until_that_file_is_deployed(cluster, client, project):
    app = "import flask\napp = flask.Flask(__name__)\napp.post('/p')(lambda: {'n': %d})"
    (project / "main.py").write_text(app % 1)
    client.deploy("m", project, web="main:app", route="/p", workers=1)
    (project / "main.py").write_text(app % 2)
    assert "--route /p` of version" in cluster.json("deploy", "m", str(project), "--dry-run")["notes"][0]
    assert client.deploy("m", project).runtime == "web"
    assert client.predict("m", {"a": 1}).outputs == [{"n": 2}]

    file = project.with_name("cluster.toml")
    file.write_text('[models.m]\npath = "project"\nroute = "/p"\nworkers = 1')
    assert client.apply(file) == []
    with pytest.raises(idunno.ModelFailed, match="no POST route /gone, only /p"):
        client.deploy("m", project, route="/gone", told=(told := []).append)
    assert not any("killed" in line for line in told)
    with pytest.raises(idunno.Conflict, match="replace the web app"):
        client.deploy("m", project, reset_options=True)
    client.deploy("m", project, web="main:app", reset_options=True, yes=True)
    assert "--route" not in cluster.json("deploy", "m", str(project), "--dry-run")["notes"][0]
    assert client.deploy("m", project / "model.py", env={"LIMIT": "1"}, yes=True).runtime == "python"
