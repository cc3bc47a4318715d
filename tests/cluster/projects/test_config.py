"""The settings of a name, and a hand-over, on real nodes."""

import base64
import json
import socket
import urllib.error
import urllib.request
from pathlib import Path

import pytest

import idunno
from tests.cluster.harness import Cluster, until
from tests.cluster.projects.secret_checks import MARK, files_with_a_secret, under_load
from tests.cluster.users import log_in

pytestmark = pytest.mark.cluster
MODEL = """
import os, socket
TOKEN, HELD = os.getenv("TOKEN", ""), []
print("connecting with", TOKEN)
LIMIT = float(os.environ["LIMIT"])
if "DB_PORT" in os.environ:
    socket.create_connection(("127.0.0.1", int(os.environ["DB_PORT"]))).close()
def predict(batch: list[dict]):
    HELD.extend(b"x" * row.get("leak", 0) for row in batch)
    return [{"token": TOKEN[::-1], "limit": LIMIT, "pid": os.getpid()} for _ in batch]
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(2, real_children=True) as cluster:  # a test limits their memory
        yield cluster


@pytest.fixture
def admin(cluster):
    with idunno.connect(cluster.directory) as client:
        yield client


@pytest.fixture
def project(tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / "model.py").write_text(MODEL)
    (project / "model.toml").write_text('processes = 1\n[env]\nLIMIT = "1"')
    return project


def ask(client, model, **row):
    output = client.predict(model, {"a": 1, **row}).outputs[0]
    return output | {"token": output["token"][::-1]}


def wait_for_end(pid):
    until(lambda: not Path(f"/proc/{pid}").exists(), "the end of the process")


def test_settings_last_and_change_under_load(cluster, admin, project, tmp_path):
    (tmp_path / "prod.env").write_text(f"TOKEN={MARK}-one")
    cluster.look("config", "m", "--env", "LIMIT=2", "--env-file", str(tmp_path / "prod.env"), "--workers", "1")
    assert len(admin.deploy("m", project).workers) == 1
    assert (ask(admin, "m")["limit"], ask(admin, "m")["token"]) == (2, f"{MARK}-one")
    with under_load(lambda: ask(admin, "m")):
        admin.deploy("m", project, env={"LIMIT": "3", "TOKEN": "plain"})
        assert (ask(admin, "m")["limit"], ask(admin, "m")["token"]) == (3, "plain")
        limits = [one for one in cluster.json("config", "m")["settings"] if one["key"] == "env.LIMIT"]
        assert [(one["value"], one["overridden_by"]) for one in limits] == [("3", ""), ("1", "config")]
        admin.rollback("m")
        admin.set_config("m", env={"LIMIT": "4"}, env_file=tmp_path / "prod.env")
        with pytest.raises(idunno.ModelFailed, match="many"):
            admin.set_config("m", env={"LIMIT": "many"})
        assert ask(admin, "m")["limit"] == 4
        assert admin.config("m").failures
        admin.set_config("m", unset=["env.LIMIT"], workers=2)
        assert ask(admin, "m")["limit"] == 1
    until(lambda: len(admin.model("m").workers) == 2, "a second worker")
    shown = [cluster.look(*line.split()) for line in ("logs --model m", "config m", "audit")]
    assert "connecting with ***" in shown[0]
    assert "secret.TOKEN" in shown[2]
    assert MARK not in str(shown)
    assert files_with_a_secret(cluster.directory) == []
    admin.undeploy("m")
    with pytest.raises(idunno.NotFound):
        admin.config("m")


def test_a_process_above_its_memory_limit_is_replaced(admin, project):
    admin.set_config("leaky", memory="200MB", workers=1)
    admin.deploy("leaky", project)
    pid = ask(admin, "leaky")["pid"]
    with pytest.raises(idunno.ModelFailed, match="--memory"):
        admin.set_config("leaky", memory="10MB")
    admin.set_config("leaky", memory="200MB")
    assert ask(admin, "leaky")["pid"] == pid
    until(lambda: ask(admin, "leaky", leak=10**7)["pid"] != pid, "another process")


def test_a_port_opens_without_a_deploy_and_ends_with_its_grant(cluster, admin, project):
    with socket.create_server(("127.0.0.1", 0)) as database, log_in(cluster, "nia") as nia:
        port = database.getsockname()[1]
        nia.deploy("db", project, workers=1)
        admin.grant_network("nia", [port])
        nia.set_config("db", env={"DB_PORT": str(port)}, network=[port])
        with pytest.raises(idunno.ModelFailed):
            nia.set_config("db", unset=["network"])
        pid = ask(nia, "db")["pid"]  # the old process, which still has the port
        admin.revoke_network("nia")
        wait_for_end(pid)
        until(lambda: nia.model("db").state == "failed", "the failure", timeout_s=60)
        nia.set_config("db", unset=["env"])
        assert ask(nia, "db")["limit"] == 1


def test_a_hand_over_restarts_nothing_and_its_recipient_can_keep_and_change_the_secret(cluster, admin, project):
    with log_in(cluster, "ada") as ada, log_in(cluster, "bea") as bea:
        ada.set_secret("TOKEN", "of ada")
        ada.deploy("hers", project, secrets=["TOKEN"], workers=1)
        before = ask(ada, "hers")
        bea.set_config("shared", workers=1)
        bea.share("shared", user="ada")
        admin.grant_network("ada", [5432])
        ada.deploy("shared", project, secrets=["TOKEN"], network=[5432])
        shared = ask(ada, "shared")
        admin.transfer(all_of="ada", to="bea")
        assert admin.revoke_user("ada").keeps == ["shared version 1"]  # bea had no grant for its port
        assert ask(bea, "shared") == shared
        bea.set_config("hers", keep_logs=True)
        assert ask(bea, "hers") == before
        bea.set_config("hers", secrets=["TOKEN"])
        bea.deploy("hers", project, workers=1)
        assert ask(bea, "hers")["token"] == "of ada"
        bea.rollback("hers")
        bea.set_secret("TOKEN", "of bea")
        assert not any(one.overridden_by for one in bea.set_config("hers", secrets=["TOKEN"]).settings)
        bea.remove_secret("TOKEN")
        assert ask(bea, "hers")["token"] == "of bea"


def test_an_upload_over_http_gets_no_ports_at_any_node(cluster, admin):
    admin.set_config("uploaded", network=[5432])
    body = json.dumps({"parameters": {"file:1/model.py": base64.b64encode(MODEL.encode()).decode()}}).encode()
    for member in cluster.members():
        url = f"http://{member['http']}/v2/repository/models/uploaded/load"
        with pytest.raises(urllib.error.HTTPError) as raised:
            urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"}), timeout=30)
        with raised.value as response:
            assert (response.code, b"secrets or ports" in response.read()) == (403, True)


def test_a_model_without_code_takes_settings_and_names_those_it_does_not_use(admin):
    admin.deploy("iris", "example:iris")
    told = []
    admin.set_config("iris", env={"A": "1"}, network=[443], health="/up", memory="1GB", told=told.append)
    assert all(key in str(told) for key in ("env.A", "network.443", "health"))
    assert admin.predict("iris", [[5.1, 3.5, 1.4, 0.2]]).outputs


def test_a_bad_setting_is_found_while_the_model_is_unloaded(project):
    cluster = Cluster(1)
    cluster.configure(model_memory="150 MB")
    (project / "model.py").write_text(MODEL + "HELD.append(b'x' * 70_000_000)")
    with cluster, idunno.connect(cluster.directory) as client:
        client.deploy("idle", project)
        pid = ask(client, "idle")["pid"]
        client.deploy("other", project)
        wait_for_end(pid)
        with pytest.raises(idunno.ModelFailed, match="many"):
            client.set_config("idle", env={"LIMIT": "many"})
        assert ask(client, "idle")["limit"] == 1
