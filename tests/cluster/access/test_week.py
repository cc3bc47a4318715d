"""Two teammates and a login for CI, on a cluster that the previous release has filled."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.error
import urllib.request

import pytest

from tests.cluster.harness import TOP, until
from tests.cluster.membership.old_releases import PREVIOUS_COMMIT, Mixed, old_release

pytestmark = [pytest.mark.cluster, pytest.mark.lengthy]

APP = """
import os
from flask import Flask, request
app = Flask(__name__)
@app.get("/threshold")
def threshold():
    if os.environ.get("TOKEN", "") != request.args.get("token", ""):
        return {}, 403
    return {"threshold": os.environ.get("THRESHOLD", "0.5")}
"""
MODEL = """
import os
def predict(batch: list[dict]):
    return [row["amount"] * int(os.environ.get("FACTOR", "1")) for row in batch]
"""


class Person:
    """Runs commands from a script, with a home of its own."""

    def __init__(self, cluster, name, folder, release):
        self.cluster, self.folder, self.release = cluster, folder, release
        self.variables = {"IDUNNO_HOME": str(folder / f"home-{name}"), "IDUNNO_CLUSTER": f"127.0.0.1:{cluster.port}"}

    def tries(self, line, text=""):
        environment = {**self.cluster.environment(), **self.variables, "PYTHONPATH": str(self.release)}
        words = [sys.executable, "-m", "idunno", *line.split()]
        return subprocess.run(
            words, env=environment, cwd=self.folder, input=text, capture_output=True, text=True, timeout=120
        )

    def __call__(self, line, text=""):
        done = self.tries(line, text)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout


def get(cluster, path, key="", body=None):
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {key}"} if key else {})
    request = urllib.request.Request(f"http://{cluster.http}{path}", body and json.dumps(body).encode(), headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return error.code


def answers(cluster):
    return [
        *(get(cluster, f"/web/{app}/threshold{query}") for app in ("shop", "blog") for query in ("", "?token=sesame")),
        get(cluster, "/models/score", body={"amount": 2})["outputs"],
    ]


def change(file):
    file.write_text(file.read_text() + "# a change\n")


def test_all_serves_as_before_and_nobody_needs_an_admin(tmp_path):
    files = {"app/app.py": APP, "app/requirements.txt": "", "model/model.py": MODEL, "prod.env": "TOKEN=sesame\n"}
    for name, text in (files | {"pay.csv": "amount\n" + "1\n" * 3000}).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    old = old_release(PREVIOUS_COMMIT)
    with Mixed(1, old) as cluster:
        cluster.http = json.loads(cluster.old_command("members", "--json"))[0]["http"]
        ada, bob, ci = team = [Person(cluster, name, tmp_path, old) for name in ("ada", "bob", "ci")]
        token = json.loads(cluster.old_command("token", "new", "--role", "user", "--json"))["token"]
        ada(f"login 127.0.0.1:{cluster.port} --token {token} --name ada")
        bob(f"login 127.0.0.1:{cluster.port} --token {token} --name bob")
        ci.variables["IDUNNO_LOGIN"] = cluster.old_command("token", "new", "--ci", "ci", "--model", "score").strip()
        ada("secret set TOKEN", "sesame")
        ada("deploy shop app --env THRESHOLD=0.2 --secret TOKEN")
        ada("put pay.csv sales/pay.csv")
        bob("deploy blog app --env THRESHOLD=0.3 --env-file prod.env")
        ci("deploy score model --env FACTOR=3")
        before = answers(cluster)
        assert before == [403, {"threshold": "0.2"}, 403, {"threshold": "0.3"}, [6]]

        cluster.old_command("down", "--dir", str(cluster.directory))
        cluster.command("up", "--nodes", "1", "--dir", str(cluster.directory), "--port", str(cluster.port))
        until(lambda: cluster.json("status")["machine_version"] == 12, "the upgrade")
        cluster.command("status", "--check", "--wait", "60")
        assert answers(cluster) == before
        for person in team:
            person.release = TOP

        # Each deploys a change with the bare command.
        change(tmp_path / "app/app.py")
        change(tmp_path / "model/model.py")
        ada("deploy shop app")
        bob("deploy blog app")
        ci("deploy score model")
        assert answers(cluster) == before
        ada("rollback shop")
        assert answers(cluster) == before

        # Each looks after her own things, and sees nothing of the others'.
        for line in (
            "status",
            "models",
            "models shop",
            "config shop",
            "logs --model shop",
            "explain shop",
            "restart shop",
        ):
            ada(line)
        assert "0.2" in ada("config shop")
        assert "shop" in bob("models")
        assert "0.2" not in bob("models shop --json")
        for line in (
            "config shop",
            "logs --model shop",
            "get sales/pay.csv -",
            "deploy shop app",
            "undeploy shop --yes",
        ):
            assert bob.tries(line).returncode, line
        bob("export --models exported")
        assert [one.name for one in (tmp_path / "exported").iterdir()] == ["blog-2"]

        # Ada lets CI deploy her app, gives a customer a key, and works on a table with Bob.
        ada("owner share shop --with ci")
        change(tmp_path / "app/app.py")
        ci("deploy shop app")
        assert answers(cluster) == before
        key = json.loads(ada("token new --http ada --json"))
        assert get(cluster, "/web/shop/threshold?token=sesame", key["token"]) == {"threshold": "0.2"}
        assert get(cluster, "/web/blog/threshold?token=sesame", key["token"]) in (403, 404)
        ada(f"token revoke {key['id']}")
        ada("owner share sales/ --with bob")
        bob("infer score sdfs:sales/ -o sdfs:scores/")
        bob("owner share scores/ --with ada")
        ada("get scores/ scores")
        bob("infer score pay.csv -o scored.csv")
        bob("schedule add nightly score sdfs:sales/ -o sdfs:nightly/ --cron @daily")
        bob("config blog --unset env.THRESHOLD")
        assert get(cluster, "/web/blog/threshold?token=sesame") == {"threshold": "0.5"}
        bob("owner transfer blog --to ada")
        ada("undeploy blog --yes")
