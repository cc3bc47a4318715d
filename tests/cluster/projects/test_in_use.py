"""Commands that would take away a web app, or the target of a link, on a real node."""

import json
import re
import shlex

import pytest
from msgspec.structs import replace

import idunno
from idunno.client import compat
from tests.cluster.harness import Cluster
from tests.cluster.terminal import Terminals
from tests.support.python_models import write

pytestmark = pytest.mark.cluster
FILES = {
    "site/app.py": "def app(environ, start):\n    start('200 OK', [])\n    return [b'the app']\n",
    "train.py": "open('shop.py', 'w').write('def predict(batch: list): return batch')\n",
}
QUESTION = r"\[y/N\]"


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


def test_a_terminal_asks_before_a_training_replaces_an_app(cluster, client, tmp_path):
    client.deploy("shop", tmp_path / "site", web="app:app")
    words = ["train", "shop", "--script", "train.py"]
    with Terminals(tmp_path, cluster.environment()) as terminals:
        with terminals.start([*words, "--keep-owner"], 80) as process:
            process.expect(QUESTION)
            process.type("n\r")
            assert (process.wait(), client.trainings(), client.model("shop").runtime) == (1, [], "web")
        with terminals.start(words, 80) as process:
            process.expect(QUESTION)
            process.type("y\r")
            assert (process.wait(), client.model("shop").runtime) == (0, "python")
        with terminals.start(words, 80) as process:  # only a model is replaced now
            assert (process.wait(), "rollback" in process.screen) == (0, False)


def test_a_script_trains_and_is_told_the_way_back(cluster, client, tmp_path):
    client.deploy("shop", tmp_path / "site", web="app:app")
    done = cluster.run("train", "shop", "--script", str(tmp_path / "train.py"), "--json")
    assert json.loads(done.stdout)["state"] == "success"
    client.train("shop", tmp_path / "train.py")
    cluster.command(*shlex.split(re.search("`idunno (rollback .*?)`", done.stderr)[1]))
    assert client.model("shop").runtime == "web"


def test_a_training_says_that_it_deletes_an_app_that_is_a_canary(cluster, client, tmp_path):
    client.deploy("shop", "example:echo")
    cluster.command("deploy", "shop", str(tmp_path / "site"), "--web", "app:app", "--canary", "50")
    done = cluster.run("train", "shop", "--script", str(tmp_path / "train.py"))
    assert (done.returncode, "idunno promote shop" in done.stderr) == (0, True), done.stderr


@pytest.mark.parametrize("node_tells", [True, False], ids=["this release", "0.7.0"])
def test_a_link_is_a_use_and_a_problem_without_its_target(cluster, client, tmp_path, monkeypatch, node_tells):
    if not node_tells:
        find = compat.linked_from
        monkeypatch.setattr(compat, "linked_from", lambda it, one, more: find(it, replace(one, linked_from=None), more))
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
