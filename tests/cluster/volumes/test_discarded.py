"""An owner who has forgotten the volume of an app in the sandbox gets every row back."""

import shutil

import pytest

import idunno
from idunno.base.errors import NotFound, PermissionDenied
from tests.cluster.harness import CommandFailed, until
from tests.cluster.terminal import Terminals
from tests.cluster.users import log_in
from tests.cluster.volumes.forgetful import PATHS, Forgetful, evict, serving_cluster

SCRATCH = """
import pathlib, tempfile
def app(environ, start):
    pathlib.Path("app.log").write_text("served")
    with tempfile.NamedTemporaryFile(suffix=".png", delete=False) as file:
        file.write(b"result")
    start("200 OK", [])
    return [b"1"]
"""


@pytest.fixture(scope="module")
def cluster():
    with serving_cluster(2) as shared:
        yield shared


@pytest.fixture
def app(cluster, tmp_path):
    app = Forgetful(cluster, tmp_path)
    app.deploy()
    yield app
    cluster.command("undeploy", app.name, "--delete-volume", "--yes")
    until(lambda: not list(cluster.directory.glob("n*/discarded/*")), "the removal of its sets")


def problems(cluster):
    return {(one["kind"], one["level"]) for one in cluster.json("status")["attention"]}


def test_every_end_of_its_process_leaves_the_rows(tmp_path):
    with serving_cluster(1) as cluster:
        app = Forgetful(cluster, tmp_path)
        app.deploy()
        app.run_commands()
        app.run_faults()
        app.take_over()


def test_an_evicted_app_leaves_its_rows(tmp_path):
    evict(tmp_path)


def test_rows_return_to_the_app_after_restarts_that_nobody_has_noticed(app, cluster):
    first = app.add(30)
    until(lambda: ("no-volume", "soon") in problems(cluster), "the problem")
    cluster.command("status", "--check")
    for _ in range(11):
        app.said("restart", app.name)
        app.add(1)
    sets = app.rescued()
    assert len(sets) == 10
    (lost,) = [one for one in cluster.json("models", app.name)["discarded"] if one["not_kept"]]
    assert lost["not_kept"] in app.said("volume", "get", app.name, str(app.folder / "all"), "--discarded")

    assert "--discarded" in app.said("config", app.name, *(f"--volume={path}" for path in PATHS))
    shutil.copytree(sets[0], back := app.folder / "back")
    app.said("volume", "put", app.name, str(back), "--yes")
    app.assert_has(first)
    until(lambda: not problems(cluster), "the end of the problem")


def test_a_stopped_app_gets_its_volume_where_its_files_are(app, cluster):
    notes, worker = app.add(), app.worker()
    app.said("stop", app.name)
    app.said("config", app.name, "--volume", "plain.db", "--volume", "wal.db")
    app.said("config", app.name, "--volume", "index", "--volume", "uploads")
    app.said("start", app.name)
    app.assert_has(notes)
    assert cluster.json("volume", "show", app.name)["node"] == worker
    with idunno.connect(str(cluster.directory)) as client, pytest.raises(NotFound):
        client.get_discarded(app.name, app.folder / "none")

    app.said("volume", "delete", app.name, "--yes")
    until(lambda: app.process() and not app.call("notes")["plain"], "a new volume")


def test_a_volume_keeps_its_own_rows_and_the_command_names_what_it_lacks(app):
    notes = app.add()
    said = app.said("config", app.name, "--volume", "wal.db")
    assert all(word in said for word in ("plain.db", "--discarded"))
    app.said("config", app.name, "--unset", "volume")
    later = app.add()
    said = app.said("config", app.name, "--volume", "wal.db")
    assert "wal.db" in said.splitlines()[0]
    assert set(app.call("notes")["wal"]) == notes
    assert any("wal.db" in line and "--discarded" in line for line in said.splitlines())
    app.assert_rescued(later)


def test_replicas_are_not_taken_over(app):
    app.said("config", app.name, "--max-workers", "2")
    notes = app.add(1)
    said = app.said("config", app.name, "--unset", "max-workers", "--volume", "plain.db")
    assert all(word in said for word in ("plain.db", "--discarded"))
    assert app.call("notes")["plain"] == []
    until(lambda: "--discarded" in app.said("models", app.name), "the set")
    app.assert_rescued(notes)


def test_a_terminal_is_offered_the_volume(app, cluster):
    def answer(line, keys):
        with terminals.start(line.split(), 200) as process:
            if keys:
                process.expect(r"(?s)wal\.db.*\[y/n\]")
                process.type(keys)
            return process.wait()

    notes, process = app.add(), app.process()
    interrupted = [
        "restart notes",
        "stop notes",
        "config notes --env A=1",
        f"deploy notes {app.project}",
        "down",
        "leave {}",
    ]
    with Terminals(cluster.directory, cluster.environment()) as terminals:
        for line in interrupted:
            assert answer(line.format(app.worker()), "\x03") == 130
        with pytest.raises(CommandFailed, match="--yes"):  # the files would go with the node
            cluster.command("leave", app.worker())
        assert answer("config notes --keep-logs", "") == 0
        assert app.process() == process
        assert answer("restart notes", "n\r") == 0
        app.assert_rescued(notes)
        app.add()
        assert answer("restart notes --yes", "") == 0
        notes = app.add()
        assert answer("config notes --env A=1", "y\r") == 0
        app.assert_has(notes)
        assert answer("restart notes", "") == 0


def test_temporary_files_cause_no_warning(app, cluster):
    def warnings():
        said = app.said("restart", app.name) + app.said("models", app.name)
        return [line for line in said.splitlines() if line.startswith("warning")]

    process, notes = app.process(), app.add()
    app.said("config", app.name, "--ephemeral")
    assert app.process() == process
    assert not warnings()
    until(lambda: not problems(cluster), "the end of the problem")
    app.assert_rescued(notes)

    cluster.command("undeploy", app.name, "--yes")
    (app.project / "app.py").write_text(SCRATCH)
    app.deploy()
    app.call()
    assert not warnings()
    until(lambda: not list(cluster.directory.glob("n*/discarded/*")), "the removal of the folder")


def test_sets_are_only_for_those_who_may_have_the_secrets_of_their_version(cluster, tmp_path):
    app = Forgetful(cluster, tmp_path, name="guarded")
    with log_in(cluster, "alice") as alice, log_in(cluster, "bob") as bob:
        alice.set_secret("TOKEN", "of alice")
        alice.deploy(app.name, app.project, web="app:app", secrets=["TOKEN"])
        app.add()
        told = []
        alice.set_secret("TOKEN", "another", told=told.append)
        assert "wal.db" in str(told)
        app.add()
        with pytest.raises(PermissionDenied):
            bob.discarded(app.name)
        alice.share(app.name, user="bob")
        assert [one.is_readable for one in bob.discarded(app.name)] == [True]  # he may deploy with the secret
        bob.set_config(app.name, volumes=["plain.db"])
        assert alice.get_discarded(app.name, tmp_path / "of-alice")

        app.add()
        assert "wal.db" in alice.undeploy(app.name, delete_volume=True).files
        bob.deploy(app.name, app.project, web="app:app")
        assert bob.discarded(app.name) == []
        bob.undeploy(app.name)
