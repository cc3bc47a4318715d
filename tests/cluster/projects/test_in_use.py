"""Commands that would take away a web app, or the target of a link, on a real node."""

import pytest

import idunno
from tests.cluster.harness import Cluster
from tests.support.python_models import write

pytestmark = pytest.mark.cluster
FILES = {
    "site/app.py": "def app(environ, start):\n    start('200 OK', [])\n    return [b'the app']\n",
    "train.py": "open('shop.py', 'w').write('def predict(batch: list): return batch')\n",
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def client(cluster, tmp_path):
    write(tmp_path, FILES)
    with idunno.connect(cluster.directory) as client:
        yield client
        for row in client.owners():
            client.undeploy(row.name)


def link_problems(client):
    return [one.model for one in client.status().attention if one.kind == "link"]


@pytest.mark.parametrize("canary", [0, 50])
def test_a_training_never_replaces_an_app(client, tmp_path, canary):
    client.deploy("shop", "example:echo")
    client.deploy("shop", tmp_path / "site", web="app:app", canary=canary)
    with pytest.raises(idunno.Conflict, match="web app"):
        client.train("shop", tmp_path / "train.py", yes=True)
    assert client.trainings() == []


def test_a_model_replaces_an_app_only_with_consent(client, tmp_path):
    client.deploy("shop", tmp_path / "site", web="app:app")
    with pytest.raises(idunno.Conflict, match="web app"):
        client.deploy("shop", "example:echo")
    assert client.deploy("shop", "example:echo", yes=True).runtime != "web"


def test_a_link_is_a_use_and_a_problem_without_its_target(cluster, client, tmp_path):
    client.deploy("api", "example:echo")
    client.set_config("page", links=["backend=api:8000"])
    client.deploy("page", tmp_path / "site", web="app:app")
    assert (client.undeploy("api", dry_run=True).links, link_problems(client)) == (["page"], [])
    assert "page" in cluster.look("undeploy", "api", "--dry-run")
    for is_dry in (True, False):
        with pytest.raises(idunno.Conflict, match="page"):
            client.undeploy("api", if_unused=True, dry_run=is_dry)
    assert (client.undeploy("api").links, link_problems(client)) == (["page"], ["page"])


def test_pruning_keeps_the_targets_of_the_links_that_stay(client, tmp_path):
    def pruned(text, **options):
        (file := tmp_path / "cluster.toml").write_text(text)
        return [change.name for change in client.apply(file, prune=True, **options) if change.action == "remove"]

    for name in ("api", "base"):
        client.deploy(name, "example:echo")
    for name, target in (("page", "api"), ("api", "base"), ("base", "api")):
        client.set_config(name, links=[f"{target}:80"])
    assert pruned('[models.page.config]\nlinks = ["api:80"]\n') == []
    assert pruned("[models.page.config]\nkeep_logs = true\n", dry_run=True) == ["api", "base"]
    assert pruned("") == ["api", "base", "page"]
