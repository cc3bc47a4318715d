"""An app in the sandbox keeps its rows, and its owner learns of those that no volume has."""

import pytest

import idunno
from idunno.base.errors import PermissionDenied
from tests.cluster.harness import CommandFailed, until
from tests.cluster.users import log_in
from tests.cluster.volumes.forgetful import PATHS, Forgetful, evict, notes_in, serving_cluster

SCRATCH = """
import pathlib, tempfile
def app(environ, start):
    pathlib.Path("app.log").write_text("served")
    with tempfile.NamedTemporaryFile(suffix=".png", delete=False) as file:
        file.write(b"result")
    start("200 OK", [])
    return [b"1"]
"""
AT_EXIT = """
import atexit, json, pathlib
saved = pathlib.Path("notes.json")
notes = json.loads(saved.read_text()) if saved.exists() else []
atexit.register(lambda: notes and saved.write_text(json.dumps(notes)))
def app(environ, start):
    if environ["PATH_INFO"].startswith("/add/"):
        notes.append(environ["PATH_INFO"][5:])
    start("200 OK", [])
    return [json.dumps(notes).encode()]
"""


@pytest.fixture(scope="module")
def cluster():
    with serving_cluster(2) as shared:
        yield shared


@pytest.fixture
def app(cluster, tmp_path):
    app = Forgetful(cluster, tmp_path)
    yield app
    cluster.command("undeploy", app.name, "--delete-volume", "--yes")
    until(lambda: not list(cluster.directory.glob("n*/discarded/*")), "the removal of its sets")
    until(lambda: not problems(cluster), "the next reports of the nodes")


def problems(cluster):
    """Those that any node lists. Each knows its own at once, and the others' only seconds later."""
    lists = (cluster.json("status", where=str(cluster.directory / name))["attention"] for name in cluster.names())
    return list({(one["kind"], one["node"], one["model"]): one for found in lists for one in found}.values())


def test_every_end_of_its_process_keeps_the_rows(tmp_path):
    with serving_cluster(1) as cluster:
        app = Forgetful(cluster, tmp_path)
        app.deploy()
        app.run_commands()
        app.run_faults()
        app.declare_paths()


def test_an_evicted_app_keeps_its_rows(tmp_path):
    evict(tmp_path)


def test_a_command_knows_of_rows_that_were_written_a_moment_ago(app, cluster):
    app.deploy()
    app.add()
    with pytest.raises(CommandFailed, match="--delete-volume"):
        cluster.command("undeploy", app.name, "--yes")
    app.said("undeploy", app.name, "--delete-volume", "--yes")

    app.deploy()
    notes = app.add()
    app.said("volume", "get", app.name, str(saved := app.folder / "saved"))
    assert notes_in(next(saved.rglob("wal.db")).parent)["wal"] == notes
    assert not problems(cluster)


@pytest.mark.parametrize("command", ["deploy", "restart"])
def test_a_command_returns_when_the_app_has_what_it_wrote_at_its_exit(app, command):
    (app.project / "app.py").write_text(AT_EXIT)
    app.deploy()
    notes = app.add()
    app.deploy("--env", "A=1") if command == "deploy" else app.said(command, app.name)
    assert set(app.call()) == notes


def test_the_rows_of_a_stateless_app_are_a_problem_until_they_are_saved(app, cluster):
    app.deploy("--max-workers", "2")
    notes = app.add(1)
    (problem,) = until(lambda: problems(cluster), "the problem")
    assert (problem["kind"], problem["command"]) == ("unkept-data", f"idunno config {app.name} --ephemeral")
    assert "wal.db" not in problem["why"]
    with pytest.raises(CommandFailed, match="--yes"):  # the files would go with the node
        cluster.command("leave", problem["node"])
    assert "wal.db" in cluster.json("undeploy", app.name, "--dry-run")["files"]

    app.said("restart", app.name)
    until(lambda: [one for one in problems(cluster) if "--discarded" in one["command"]], "the problem of the set")
    app.assert_rescued(notes)
    until(lambda: not problems(cluster), "the end of the problem")


def test_an_ephemeral_app_and_temporary_files_need_no_volume(app, cluster):
    app.said("config", app.name, "--ephemeral")
    app.deploy()
    app.add()
    app.said("restart", app.name)
    assert app.call("notes")["plain"] == []
    assert not problems(cluster)

    cluster.command("undeploy", app.name, "--yes")
    (app.project / "app.py").write_text(SCRATCH)
    app.deploy()
    app.call()
    app.said("restart", app.name)
    assert not problems(cluster)
    assert not cluster.json("volume", "ls")


def test_a_declared_path_takes_over_the_files_of_a_stopped_app(app, cluster):
    app.said("config", app.name, "--ephemeral")
    app.deploy()
    notes, worker = app.add(), app.worker()
    app.said("stop", app.name)
    app.said("config", app.name, *(f"--volume={path}" for path in PATHS))
    app.said("start", app.name)
    app.assert_has(notes)
    assert cluster.json("volume", "show", app.name)["node"] == worker


def test_sets_are_only_for_those_who_may_have_the_secrets_of_their_version(cluster, tmp_path):
    app = Forgetful(cluster, tmp_path, name="guarded")
    with log_in(cluster, "alice") as alice, log_in(cluster, "bob") as bob:
        alice.set_secret("TOKEN", "of alice")
        alice.deploy(app.name, app.project, web="app:app", secrets=["TOKEN"], workers=2)
        app.add(1)
        alice.set_secret("TOKEN", "another")
        with pytest.raises(PermissionDenied):
            bob.discarded(app.name)
        alice.share(app.name, user="bob")
        assert [one.is_readable for one in bob.discarded(app.name)] == [True]  # he may deploy with the secret
        assert alice.get_discarded(app.name, tmp_path / "of-alice")

        assert "wal.db" in alice.undeploy(app.name).files
        bob.deploy(app.name, app.project, web="app:app")
        assert bob.discarded(app.name) == []
        bob.undeploy(app.name)


LOGGING_MODEL = """
def predict(batch):
    with open("predictions.csv", "a+") as file:
        file.write("row\\n" * len(batch))
        file.seek(0)
        return [len(file.readlines())] * len(batch)
"""


def test_a_model_keeps_the_rows_of_its_users_and_no_synthetic_ones(cluster, tmp_path):
    (tmp_path / "model.py").write_text(LOGGING_MODEL)
    with idunno.connect(str(cluster.directory)) as client:
        client.deploy("logging", tmp_path, workers=1)
        assert client.predict("logging", [1.5]).outputs == [1]
        cluster.command("restart", "logging")
        assert client.predict("logging", [1.5]).outputs == [2]
        client.undeploy("logging", delete_volume=True)
