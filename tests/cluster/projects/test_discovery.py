"""A project with an app beside its model, from a folder and from the file store."""

import urllib.request

import pytest

import idunno
from tests.cluster.harness import Cluster, CommandFailed

pytestmark = pytest.mark.cluster
FILES = {
    "model.py": "def predict(batch: list[str]):\n    return batch\n",
    "main.py": "raise SystemExit('another main')",
    "api/main/__init__.py": "",
    "api/main.py": "import flask, main, model\napp = flask.Flask(__name__)\n"
    "@app.get('/')\ndef home():\n    return open('texts/a.txt').read() + open('Texts\\\\b.txt').read()\n",
    "texts/a.txt": "a",
    "texts/b.txt": "b",
}


def test_an_app_is_served_by_the_warnings_command_and_not_replaced_by_mistake(tmp_path):
    with Cluster(1) as cluster:
        for name, text in FILES.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
            cluster.command("put", str(tmp_path / name), f"shop/{name}")
        plan = cluster.json("deploy", "shop", str(tmp_path), "--dry-run")
        assert (plan["runtime"], cluster.json("models")) == ("python", [])
        cluster.command("deploy", "shop", "sdfs:shop/", *plan["warnings"][-1].split()[-2:])
        with pytest.raises(CommandFailed, match="--yes"):
            cluster.command("deploy", "shop", "sdfs:shop/", "--reset-options")
        with pytest.raises(CommandFailed, match="does not apply to a model of the hub"):
            cluster.command("deploy", "shop", f"openai:http://{cluster.members()[0]['http']}", "--relax")
        with urllib.request.urlopen(f"http://{cluster.members()[0]['http']}/web/shop/", timeout=60) as response:
            assert response.read() == b"ab"
        with idunno.connect(cluster.directory / "n1") as client:
            client.deploy("shop", tmp_path, web="api/main.py:app", shadow=True, told=(told := []).append)
        assert any("shadow" in text and "--route" in text for text in told)
