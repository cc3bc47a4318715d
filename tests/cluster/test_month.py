"""A team's month as one story: three users, four programs with limited keys, and three nodes.

Only an address that other machines reach has TLS, so the story runs in a network namespace."""

from __future__ import annotations

import http.client
import io
import json
import os
import shutil
import ssl
import subprocess
import sys
from contextlib import ExitStack

import numpy as np
import pandas as pd
import pytest
from msgspec.structs import replace
from sklearn.ensemble import VotingClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.tree import DecisionTreeClassifier

import idunno
from tests.cluster.harness import TOP, Cluster, until
from tests.cluster.users import log_in

pytestmark = pytest.mark.cluster

ISOLATED = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
KEYS = {"shop": "predict", "etl": "jobs", "labeller": "feedback", "prometheus": "metrics"}
ROWS = pd.DataFrame(np.random.default_rng(1).normal(size=(400, 3)).round(3), columns=["age", "spend", "visits"])
LABELS = np.where(ROWS.age * ROWS.visits + ROWS.spend > 0, "stays", "leaves")


def test_a_teams_month(tmp_path):
    if os.environ.get("IDUNNO_TEST_ISOLATED"):
        return month(tmp_path)
    if not shutil.which("unshare") or subprocess.run([*ISOLATED, "true"], capture_output=True).returncode:
        pytest.skip("it needs a network namespace: unshare and ip")
    command = [*ISOLATED, sys.executable, "-m", "pytest", "--tb=short", f"--basetemp={tmp_path / 'inner'}", __file__]
    environment = os.environ | {"IDUNNO_TEST_ISOLATED": "1"}
    done = subprocess.run(command, cwd=TOP, env=environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout + done.stderr
    return None


def month(folder):
    with ExitStack() as stack:
        team = Team(stack, folder)
        scientists_deploy_and_programs_get_keys(team)
        programs_predict_score_and_label(team)
        a_rule_rolls_a_broken_canary_back(team)
        before = team.state()
        team.cluster.kill(team.cluster.scheduler())
        assert team.state() == before
        a_colleague_leaves(team)
        before = team.state()
        team.restore()
        after = team.state()
        assert after["audit"][0].pop().action == "cluster.snapshot"  # the backup has its own entry
        assert after == before
        work_goes_on(team)
        the_log_tells_the_month(team)


class Team:
    def __init__(self, stack, folder):
        self.stack, self.folder = stack, folder
        self.start(Cluster(3))
        self.ada, self.bea, self.cy = (stack.enter_context(log_in(self.cluster, name)) for name in ("ada", "bea", "cy"))
        self.tls = ssl.create_default_context(cafile=self.cluster.directory / "n1" / "ca.pem")
        self.keys = {}

    def start(self, cluster):
        for name in cluster.names():
            cluster.configure(name, http=f"0.0.0.0:844{name[1]}")
        self.cluster = self.stack.enter_context(cluster)
        self.admin = self.stack.enter_context(idunno.connect(cluster.directory))

    def restore(self):
        """Into a new cluster at the same addresses, which logins and keys then reach."""
        (self.folder / "passphrase").write_text("correct horse battery")
        options = str(self.folder / "backup"), "--with-keys", "--passphrase-file", str(self.folder / "passphrase")
        self.cluster.command("snapshot", *options)
        for name in self.cluster.living():
            self.cluster.kill(name)
            self.cluster.until_ports_are_free(name)
        new = Cluster(3)
        new.port = self.cluster.port
        self.start(new)
        new.down()
        new.command("restore", *options)
        new.up()
        self.admin = self.stack.enter_context(idunno.connect(new.directory))

    def call(self, program, path, body=None, kind="application/json"):
        connection = http.client.HTTPSConnection(
            f"localhost:844{self.cluster.living()[-1][1]}", context=self.tls, timeout=60
        )
        headers = {"Authorization": f"Bearer {self.keys[program].token}", "Content-Type": kind}
        connection.request("GET" if body is None else "POST", path, body, headers)
        response = connection.getresponse()
        response.text = response.read().decode()
        connection.close()
        return response

    def predict(self, model="churn", program="shop"):
        return self.call(program, f"/models/{model}", ROWS.to_csv(index=False), "text/csv")

    def state(self):
        """The audit log and all rights, as they are listed and as they work."""
        until(lambda: self.predict().status == 200, "the application", timeout_s=90)
        reads = "/metrics", f"/api/jobs/{self.job}/results?format=csv", "/api/audit", "/models/churn/accuracy"
        statuses = {
            program: [self.predict(model, program).status for model in ("churn", "tree")]
            + [self.call(program, path).status for path in reads]
            for program in KEYS
        }
        assert statuses == {
            "shop": [200, 403, 403, 403, 403, 403],
            "etl": [403, 403, 403, 200, 403, 403],
            "labeller": [403] * 6,
            "prometheus": [403, 403, 200, 403, 403, 200],
        }
        assert self.predict(program="former").status == 401
        with pytest.raises(idunno.PermissionDenied):
            self.cy.undeploy("linear", dry_run=True)
        self.bea.undeploy("linear", dry_run=True)
        return {
            "audit": [client.audit() for client in (self.admin, self.bea, self.cy)],
            "keys": [replace(row, last_used=None) for row in self.admin.tokens() if row.user],
            "users": self.admin.users(),
            "owners": self.admin.owners(),
            "deployers": self.cy.signature("linear").deployments,
            "schedules": [(row.name, row.owner, row.runs_as) for row in self.admin.schedules()],
        }


def scientists_deploy_and_programs_get_keys(team):
    members = {"linear": LogisticRegression(), "tree": DecisionTreeClassifier(max_depth=3, random_state=0)}
    team.expected = (
        VotingClassifier(list(members.items()), voting="soft", weights=[1, 2]).fit(ROWS, LABELS).predict(ROWS)
    )
    team.linear = members["linear"].fit(ROWS, LABELS)
    team.ada.deploy("linear", team.linear, example=ROWS, workers=1)
    team.bea.deploy("tree", members["tree"].fit(ROWS, LABELS), example=ROWS, workers=1)
    team.ada.set_application("churn", ["mean:linear=1,tree=2"])
    team.ada.track("churn", "classification")
    team.ada.share("linear", user="bea")
    for program, action in (KEYS | {"former": "predict"}).items():
        team.keys[program] = team.admin.new_http_key(program, allow=[action], models=["churn"], expires="90d")
    team.admin.revoke_token(team.keys["former"].id)
    team.ada.put(ROWS.to_csv(index=False).encode(), "in/day1.csv")
    team.ada.add_schedule("nightly", "churn", "sdfs:in/", output="sdfs:out/", cron="@yearly", format="csv")
    run_schedule(team, team.ada, files=1)


def run_schedule(team, user, files):
    assert user.wait(user.run_schedule("nightly").job).state == "success"
    parts = [row.name for row in user.ls("out/") if row.name.endswith(".csv")]
    for part in parts:
        user.get(part, team.folder / "part.csv")
        assert list(pd.read_csv(team.folder / "part.csv").label) == list(team.expected)
    assert len(parts) == files


def programs_predict_score_and_label(team):
    response = team.predict()
    assert [output["label"] for output in json.loads(response.text)["outputs"]] == list(team.expected)
    labels = pd.DataFrame({"request": response.headers["x-request-id"], "row": ROWS.index, "label": LABELS})
    assert team.call("labeller", "/models/churn/feedback", labels.to_json(orient="records")).status == 200
    assert sum(day.correct for day in team.ada.accuracy("churn").days) == sum(team.expected == LABELS)
    metrics = team.call("prometheus", "/metrics").text
    assert "idunno_accuracy{" in metrics
    assert "linear" not in metrics
    team.job = json.loads(
        team.call("etl", "/api/score/churn?file=rows.csv", ROWS.to_csv(index=False), "text/csv").text
    )["job"]
    assert team.admin.wait(team.job).state == "success"
    scored = pd.read_csv(io.StringIO(team.call("etl", f"/api/jobs/{team.job}/results?format=csv").text))
    assert list(scored.label) == list(team.expected)
    assert not team.admin.ls(f".idunno/jobs/{team.job}/input")
    with pytest.raises(idunno.InvalidArgument, match="none of your jobs"):  # the schedule's job is skipped
        team.ada.feedback("churn", pd.DataFrame({"id": [1], "label": ["stays"]}))


def a_rule_rolls_a_broken_canary_back(team):
    team.cy.deploy("echo", "example:echo", workers=1)
    (team.folder / "broken.py").write_text("def predict(batch):\n    return [1 / (row != 'hello') for row in batch]\n")
    team.cy.deploy("echo", team.folder / "broken.py", canary=50, rule="errors=1%", workers=1)
    team.keys["cy"] = team.admin.new_http_key("cy")

    def is_rolled_back():
        for _ in range(20):
            team.call("cy", "/models/echo", '"hello"')
        return team.cy.audit(action="rollback")

    (entry,) = until(is_rolled_back, "the rule's decision", timeout_s=90)
    assert (entry.actor, entry.object) == ("(automatic)", "echo")


def a_colleague_leaves(team):
    team.admin.revoke_user("ada", yes=True)
    team.bea.deploy("linear", team.linear, example=ROWS, workers=1)
    moved = team.admin.transfer(all_of="ada", to="bea")
    assert (moved.models, moved.applications, moved.schedules) == (["linear"], ["churn"], ["nightly"])
    assert [version.deployer for version in team.bea.signature("linear").deployments] == ["ada", "bea"]
    run_schedule(team, team.bea, files=1)


def work_goes_on(team):
    team.bea.resume_schedule("nightly")
    team.bea.put(ROWS.to_csv(index=False).encode(), "in/day2.csv")
    run_schedule(team, team.bea, files=2)
    assert sum(day.rows for day in team.bea.accuracy("churn").days) == len(ROWS)
    for _ in range(2):
        team.bea.untrack("churn")
    assert len(team.bea.audit(action="untrack")) == 1
    team.bea.rollback("linear")
    with pytest.raises(idunno.PermissionDenied, match="ada"):
        team.bea.predictor("linear", local=True)


def the_log_tells_the_month(team):
    log = team.cluster.json("audit")
    admin = next(entry["actor"] for entry in log if entry["action"] == "key.create")
    assert [(entry.actor, entry.action) for entry in team.bea.audit(object="linear")] == [
        ("ada", "model.deploy"),
        ("ada", "model.share"),
        ("bea", "model.deploy"),
        (admin, "model.transfer"),
        ("bea", "model.rollback"),
    ]
    assert [(entry["actor"], entry["key"], entry["action"]) for entry in log if entry["key"]] == [
        ("labeller", team.keys["labeller"].id, "application.feedback"),
        ("etl", team.keys["etl"].id, "job.submit"),
    ]
    assert {entry.object for entry in team.cy.audit()} == {"cy", "echo", team.keys["cy"].id}
    assert not any(key.token in str(log) for key in team.keys.values())
