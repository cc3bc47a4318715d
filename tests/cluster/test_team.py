"""What the commands of one user do to the models, applications and names of others."""

from __future__ import annotations

import base64
import json
import tomllib
import urllib.error
import urllib.request

import pytest

import idunno
from idunno.base.errors import Conflict, PermissionDenied
from idunno.models.examples import example_or_path
from tests.cluster.harness import Cluster, CommandFailed
from tests.cluster.terminal import Terminals
from tests.cluster.users import log_in

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def team():
    with (
        Cluster(1) as cluster,
        log_in(cluster, "alice") as alice,
        log_in(cluster, "bob") as bob,
        idunno.connect(str(cluster.directory)) as admin,
    ):
        cluster.alice, cluster.bob, cluster.admin = alice, bob, admin
        yield cluster


def on_terminal(cluster, line, keys):
    with (
        Terminals(cluster.directory, cluster.environment()) as terminals,
        terminals.start(line.split(), 200) as process,
    ):
        process.expect(r"\[y/N\]")
        process.type(keys)
        return process.wait(), process.screen


def test_an_undeploy_names_what_it_breaks_and_the_name_does_not_bring_the_requests(team):
    team.alice.deploy("boost", "example:echo")
    team.alice.track("boost", "classification")
    team.bob.set_application("both", ["boost"])
    team.alice.add_schedule("yearly", "boost", "sdfs:in/", output="sdfs:out/", cron="@yearly")
    assert team.admin.undeploy("boost", dry_run=True).schedules == ["yearly"]
    with pytest.raises(Conflict, match="both and the schedule yearly"):
        team.alice.undeploy("boost", if_unused=True)
    team.alice.remove_schedule("yearly")
    with pytest.raises(PermissionDenied):
        team.bob.undeploy("boost", dry_run=True)
    assert team.alice.undeploy("boost") == idunno.Removal("boost", [1], ["accuracy"], ["both"], [])
    assert [one.application for one in team.admin.status().attention] == ["both"]
    notes = []
    team.admin.deploy("boost", "example:echo", told=notes.append)
    assert any("both" in note for note in notes)
    with pytest.raises(idunno.NotFound):
        team.bob.predict("both", ["secret"])
    assert "@local" in team.bob.application("both").reason
    assert team.bob.set_application("both", ["boost"])
    assert team.bob.predict("both", ["hello"]).outputs == team.bob.predict("boost", ["hello"]).outputs
    assert not team.admin.status().attention


def test_a_hotfix_says_that_it_takes_the_model_or_leaves_it_to_its_owner(team):
    team.alice.deploy("churn", "example:echo")
    status, screen = on_terminal(team, "deploy churn example:echo", "n\r")
    assert (status, "alice" in screen, team.admin.model("churn").version) == (1, True, 1)
    assert team.admin.deploy("churn", "example:echo", keep_owner=True).owner == "alice"
    notes = []
    with pytest.raises(idunno.Conflict, match="alice"):
        team.admin.deploy("churn", "example:echo")
    assert team.admin.deploy("churn", "example:echo", told=notes.append, yes=True).owner != "alice"
    assert any("alice" in note for note in notes)
    assert team.admin.rollback("churn").owner == "alice"


def repository(cluster, model, action, **parameters):
    """As the node's own user, who is an admin."""
    url = f"http://{cluster.admin.members()[0].http.removeprefix('http://')}/v2/repository/models/{model}/{action}"
    with urllib.request.urlopen(url, json.dumps({"parameters": parameters}).encode(), timeout=60) as response:
        assert response.status == 200


def test_an_upload_over_http_does_not_take_the_model(team):
    team.alice.deploy("flowers", "example:iris")
    files = {
        "config": "{}",
        "file:1/model.onnx": base64.b64encode(example_or_path("example:iris").read_bytes()).decode(),
    }
    with pytest.raises(urllib.error.HTTPError) as refused:
        repository(team, "flowers", "load", **files)
    with refused.value as response:
        assert (response.code, team.admin.model("flowers").owner) == (409, "alice")


def test_an_application_needs_attention_while_its_model_is_unloaded(team):
    team.alice.deploy("parrot", "example:echo")
    team.bob.set_application("talk", ["parrot"])
    repository(team, "parrot", "unload")
    assert [(one.application, one.level) for one in team.admin.status().attention] == [("talk", "now")]
    repository(team, "parrot", "load")
    assert not team.admin.status().attention


def test_an_export_has_the_tracking_and_names_the_rest(team, tmp_path):
    team.alice.deploy("iris", "example:iris")
    tracking = team.alice.track("iris", "classification", days=9)
    team.alice.deploy("iris", "example:iris", canary=10)
    text = team.admin.export(file := tmp_path / "cluster.toml")
    assert tomllib.loads(text)["models"]["iris"]["track"] == {"task": "classification", "days": 9}
    comments = [line for line in text.splitlines() if line.startswith("#") and "iris" in line]
    assert all(any(word in line for line in comments) for word in ("alice", "canary", "accuracy"))
    assert "models" not in tomllib.loads(team.bob.export())
    assert team.admin.apply(file) == []
    team.alice.untrack("iris")
    assert [change.kind for change in team.admin.apply(file)] == ["tracking"]
    file.write_text("[models.iris]\n")
    assert team.admin.apply(file) == []
    assert team.alice.accuracy("iris").tracking == tracking


def test_the_results_of_another_users_job_are_forbidden(team):
    team.alice.deploy("echo", "example:echo")
    job = team.alice.infer("echo", ["a"])
    key = team.admin.new_http_key("shop").token
    url = f"http://{team.admin.members()[0].http.removeprefix('http://')}/api/jobs/{job.id}/results"
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": f"Bearer {key}"}), timeout=30)
    with refused.value as response:
        assert (response.code, json.load(response)["code"]) == (403, "permission-denied")


def test_names_stay_taken_after_a_repeated_revoke_and_after_a_restore(team, tmp_path):
    team.alice.put(b"text", "notes")
    log_in(team, "carol").close()
    changes = [team.admin.revoke_user("carol") for _ in range(2)]
    assert [one.changed for one in changes] == [True, False]
    team.admin.snapshot(tmp_path / "backup")
    with Cluster(1) as new:
        new.down()
        restored = new.json("restore", str(tmp_path / "backup"))
        assert [login["name"] for login in restored["logins_missing"]] == ["alice", "bob"]
        new.up()
        for name in ("alice", "carol"):
            with pytest.raises(CommandFailed):
                log_in(new, name)
        with log_in(new, "alice", "--name", "alice") as alice:
            assert alice.put(b"more", "notes").version == 2
