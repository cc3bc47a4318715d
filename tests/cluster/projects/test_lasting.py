"""The options of a deploy last until they are changed, on a real node."""

import pytest

import idunno
from idunno.features.config.client import lasting
from tests.cluster.harness import Cluster

pytestmark = pytest.mark.cluster
MODEL = """
import os, uuid
PROCESS = uuid.uuid4().hex
def predict(batch: list):
    return [None for _ in batch]
def score(batch: list):
    return [[*map(os.getenv, ("LIMIT", "TOKEN", "KEY")), PROCESS] for _ in batch]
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
    (tmp_path / "project/model.toml").write_text("processes = 1")
    (tmp_path / "prod.env").write_text("KEY=hidden\n")
    return tmp_path / "project"


def deploy_with_options(client, project):
    options = {"env": {"LIMIT": "1"}, "secrets": ["TOKEN"], "env_file": project.with_name("prod.env")}
    client.deploy("m", project, api="score", workers=1, weight=2, **options)


def values(client):
    return client.predict("m", [1]).outputs[0][:3]


def test_only_a_version_that_takes_over_changes_the_settings(client, project):
    deploy_with_options(client, project)
    first = client.predict("m", [1]).outputs
    assert client.config("m").config == idunno.ModelConfig(env={"LIMIT": "1"}, secrets=("KEY", "TOKEN"))

    (project / "model.py").write_text("raise SystemExit\n" + MODEL)
    with pytest.raises(idunno.ModelFailed):
        client.deploy("m", project, env={"LIMIT": "failed"})
    (project / "model.py").write_text(MODEL)
    client.deploy("m", project, env={"LIMIT": "2"}, shadow=True)
    assert client.predict("m", [1]).outputs == first  # of the same process

    client.promote("m")
    assert values(client) == ["2", "first", "hidden"]
    assert (client.model_settings("m").workers, client.model_settings("m").weight) == (1, 2)
    client.set_secret("TOKEN", "second")
    client.set_config("m", unset=["secret.KEY"])
    client.rollback("m")
    assert values(client) == ["2", "second", None]


def test_what_a_version_of_an_older_release_carries_becomes_settings(client, project, monkeypatch):
    async def not_upgraded(_):
        return False

    with monkeypatch.context() as older:
        older.setattr(lasting, "has_lasting_deploys", not_upgraded)
        client.deploy("m", project, api="score")
        deploy_with_options(client, project)
        client.deploy("m", project)
    assert values(client) == ["1", "first", "hidden"]
    assert not client.config("m").config
    assert {"env.LIMIT", "secret.KEY", "secret.TOKEN"} <= {one.key for one in client.config("m").settings}

    client.set_config("m", unset=["env.LIMIT"])
    assert values(client) == [None, "first", "hidden"]
    client.rollback("m", to=client.model("m").version - 2)
    assert values(client) == [None, "first", "hidden"]


def test_a_refused_training_makes_no_setting_of_a_secret(client, project):
    project.with_name("cluster.toml").write_text('[models.m]\npath = "project"\nsecrets = ["TOKEN"]')
    client.apply(project.with_name("cluster.toml"))
    with pytest.raises(idunno.PermissionDenied):
        client.train("m", project / "model.py")
    assert not client.config("m").config


def test_a_training_keeps_the_entry_point_and_the_variables(client, project):
    client.set_config("m", env={"LIMIT": "outdated"})
    project.with_name("cluster.toml").write_text('[models.m]\npath = "project"\napi = "score"\nenv = {LIMIT = "1"}')
    client.apply(project.with_name("cluster.toml"))
    project.with_name("train.py").write_text(f"open('m.py', 'w').write({MODEL!r})")
    assert client.train("m", project.with_name("train.py")).state == "success"
    assert values(client) == ["1", None, None]
