"""Variables and secrets on real nodes."""

import contextlib
import itertools
import subprocess
import sys
import tomllib
import urllib.request
import zipfile
from pathlib import Path

import pytest

import idunno
from tests.cluster.harness import Cluster, until
from tests.cluster.projects.secret_checks import MARK, files_with_a_secret, under_load
from tests.cluster.users import log_in
from tests.integration.features.notify.servers import serving

pytestmark = pytest.mark.cluster
MODEL = """
import os
TOKEN, LIMIT = os.getenv("TOKEN", ""), os.getenv("LIMIT")
print("connecting with", TOKEN)
if "wrong" in TOKEN:
    raise ValueError(f"{TOKEN!r} is refused")
def predict(batch: list[dict], *, token: str = TOKEN):
    if any("fail" in row for row in batch):
        raise ValueError("x" * 230 + TOKEN + "y" * 2000)
    return [{"token": TOKEN[::-1], "limit": LIMIT, "pid": os.getpid()} for _ in batch]
"""
APP = """
import asyncio, os, fastapi, pydantic
app = fastapi.FastAPI()
TOKEN = os.environ["TOKEN"]
class Row(pydantic.BaseModel):
    key: str = pydantic.Field(examples=[TOKEN])
@app.post("/predict")
def predict(row: Row):
    raise fastapi.HTTPException(400, TOKEN) if row.key == "bad" else RuntimeError(TOKEN)
@app.post("/effect")
async def effect():
    await asyncio.sleep(0.02)
    return TOKEN[::-1]
"""
_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster():
    with Cluster(2) as cluster:
        yield cluster


@pytest.fixture
def admin(cluster):
    with idunno.connect(cluster.directory) as client:
        yield client


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/model.py").write_text(MODEL)
    return tmp_path / "project"


def ask(client, model):
    output = client.predict(model, {"a": 1}).outputs[0]
    return output | {"token": output["token"][::-1]}


def test_a_secret_changes_under_load_and_is_in_no_file_error_or_log(cluster, admin, project, tmp_path):
    command = [sys.executable, "-m", "idunno", "secret", "set", "TOKEN"]
    subprocess.run(command, input=f"\ufeff{MARK}-one\r\n".encode(), env=cluster.environment(), check=True)
    (project / "model.toml").write_text('parameters = ["token"]\n[env]\nLIMIT = "1"')
    admin.deploy("m", project, secrets=["TOKEN"], env={"LIMIT": "2"}, workers=1)
    first = ask(admin, "m")
    assert (first["token"], first["limit"]) == (f"{MARK}-one", "2")
    with under_load(lambda: admin.predict("m", {"a": next(_numbers)})):
        admin.set_secret("TOKEN", f"{MARK}-two-{MARK}")
        assert not Path(f"/proc/{first['pid']}").exists()
        with pytest.raises(idunno.ModelFailed, match=r"\*\*\*' is refused"):
            admin.set_secret("TOKEN", f"{MARK}-wrong")
    assert ask(admin, "m")["token"] == f"{MARK}-two-{MARK}"

    with pytest.raises(idunno.ModelFailed) as load:
        admin.deploy("broken", project, secrets=["TOKEN"])
    with pytest.raises(idunno.IdunnoError, match="xxx") as request:
        admin.predict("m", {"fail": 1})
    with pytest.raises(idunno.InvalidArgument, match="TOKEN"):
        admin.predictor("m", local=True)
    (tmp_path / "rows.jsonl").write_text('{"a": 1}\n{"fail": 1}\n')
    cluster.start("infer", "m", str(tmp_path / "rows.jsonl"), "--output", str(tmp_path / "out.jsonl")).communicate()
    assert "xxx" in (tmp_path / "out.jsonl").read_text()
    cluster.look("snapshot", str(tmp_path / "backup"))
    cluster.look("dump", str(tmp_path / "dump.zip"))
    with zipfile.ZipFile(tmp_path / "dump.zip") as dump:
        assert not any(MARK.encode() in dump.read(name) for name in dump.namelist())
    shown = {
        line: cluster.look(*line.split()) for line in ("models m", "logs --model m", "audit", "export", "secret ls")
    }
    assert MARK not in f"{shown}{load.value}{request.value}"
    assert "connecting with ***" in shown.pop("logs --model m")
    assert all("TOKEN" in text for text in shown.values())
    assert "LIMIT" in shown["models m"]
    assert files_with_a_secret(cluster.directory) + files_with_a_secret(tmp_path) == []
    admin.undeploy("m")


def test_a_web_app_loses_no_request_that_cannot_be_repeated(cluster, admin, tmp_path):
    def post():
        with urllib.request.urlopen(url, b"", timeout=30) as response:
            return response.read().decode()[::-1]

    url = f"http://{cluster.members()[0]['http']}/web/app/effect"
    (tmp_path / "main.py").write_text(APP)
    (tmp_path / "requirements.txt").write_text("")
    admin.set_secret("TOKEN", f"{MARK}-one")
    admin.deploy("app", tmp_path, route="/predict", secrets=["TOKEN"], workers=1)
    for key in ("bad", "bug"):
        with pytest.raises(idunno.IdunnoError) as raised:
            admin.predict("app", {"key": key})
        assert MARK not in f"{raised.value}{admin.signature('app')}{admin.model_logs('app')}"
    with under_load(post):
        admin.set_secret("TOKEN", "two")
    assert post() == '"two"'
    admin.undeploy("app")


def test_an_env_file_belongs_to_its_version(cluster, admin, project, tmp_path):
    def apply(text):
        (project / "prod.txt").write_text(text)
        cluster.look("apply", str(tmp_path / "cluster.toml"))
        return admin.model("filed").version, ask(admin, "filed")["token"]

    (tmp_path / "cluster.toml").write_text(
        '[models.filed]\npath = "project"\nenv_file = "project/prod.txt"\nworkers = 1'
    )
    assert apply(f"TOKEN={MARK}-a") == apply(f"# the same\nexport TOKEN='{MARK}-a'") == (1, f"{MARK}-a")
    assert apply(f"TOKEN={MARK}-b") == (2, f"{MARK}-b")
    admin.rollback("filed")
    assert ask(admin, "filed")["token"] == f"{MARK}-a"
    assert files_with_a_secret(cluster.directory) == []


def test_a_forgotten_env_file_is_not_published(cluster, admin, project):
    (project / "prod.env").write_text(f"TOKEN={MARK}")
    admin.deploy("forgotten", project, env_file=project / "prod.env", workers=1)
    admin.deploy("forgotten", project)
    assert ask(admin, "forgotten")["token"] == MARK
    assert files_with_a_secret(cluster.directory) == []


def test_an_export_gives_no_secret_to_the_code_of_another_user(cluster, admin, project, tmp_path):
    def exported(client, folder):
        return tomllib.loads(client.export(models=tmp_path / folder))["models"]["his"]

    with log_in(cluster, "ben") as ben:
        ben.set_secret("TOKEN", "first")
        ben.deploy("his", project, secrets=["TOKEN"], workers=1)
        assert exported(ben, "own")["config"]["secrets"] == ["TOKEN"]
    assert not exported(admin, "all").keys() & {"path", "secrets"}


def test_processes_end_with_their_right(cluster, admin, project):
    def ends(pid):
        until(lambda: not Path(f"/proc/{pid}").exists(), "the end of the process")

    def output_if_ready():  # a gateway learns of the model's return a moment after `model` shows it
        with contextlib.suppress(idunno.NotReady):
            return ask(admin, "hers")

    with log_in(cluster, "ana") as ana:
        ana.set_secret("TOKEN", "first")
        ana.deploy("hers", project, secrets=["TOKEN"], workers=1)
        with pytest.raises(idunno.PermissionDenied):
            ana.deploy("hers", "sdfs:shared/", secrets=["TOKEN"])
        pid = ask(ana, "hers")["pid"]
        with pytest.raises(idunno.Conflict, match="hers"):
            ana.remove_secret("TOKEN")
        ana.remove_secret("TOKEN", force=True)
        ends(pid)
        ana.set_secret("TOKEN", "second")
        ana.set_config("hers", secrets=["TOKEN"])
    output = until(output_if_ready, "the model's return")
    assert output["token"] == "second"
    cluster.look("users", "revoke", "ana", "--yes")
    ends(output["pid"])
    with pytest.raises(idunno.IdunnoError, match="revoked"):
        ask(admin, "hers")


def test_a_recovery_and_a_restore_with_keys_keep_the_key(project, tmp_path):
    def token(cluster):
        with idunno.connect(cluster.directory) as client:
            until(lambda: client.model("m").state == "deployed", "the model")
            return ask(client, "m")["token"]

    (tmp_path / "passphrase").write_text("correct horse battery")
    backup, keys = str(tmp_path / "backup"), ("--with-keys", "--passphrase-file", str(tmp_path / "passphrase"))
    with Cluster(1) as old, serving() as (address, _):
        old.command("notify", "add", f"http://{address}/200")
        with idunno.connect(old.directory) as client:
            client.set_secret("TOKEN", "kept")
            client.deploy("m", project, secrets=["TOKEN"])
        old.down()
        old.command("recover", "--yes", "--dir", str(old.directory / "n1"))
        old.up()
        assert token(old) == "kept"
        old.command("notify", "test")
        old.command("notify", "rm", old.json("notify", "ls")[0]["name"])
        old.look("snapshot", backup, *keys)
    for options, expected in ((keys, "kept"), ((), "again")):
        with Cluster(1) as new:
            new.down()
            new.command("restore", backup, *options)
            new.up()
            if not options:
                with idunno.connect(new.directory) as client:
                    until(lambda: client.model("m").state == "failed", "the failure")
                    assert "idunno secret set TOKEN" in client.model("m").reason
                    client.set_secret("TOKEN", "again")
            assert token(new) == expected
