"""An app's first data on several nodes, a moment before whatever could lose it."""

import itertools

import pytest

from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import serving_cluster
from tests.cluster.volumes.writers import Notes


@pytest.fixture(scope="module")
def cluster():
    with serving_cluster(3) as shared:
        yield shared


@pytest.fixture
def app(cluster, tmp_path):
    app = Notes(cluster, tmp_path, "notes")
    app.deploy()
    yield app
    cluster.command("undeploy", app.name, "--delete-volume", "--yes")
    until(lambda: not list(cluster.directory.glob("n*/*/**/notes.db")), "the removal of its files")


def test_it_is_copied_without_a_restart_and_stays_deleted(app, cluster):
    process = app.call("process")
    app.add()
    until(lambda: app.volume() and cluster.json("volume", "show", app.name)["copies"], "a copy")
    assert app.call("process") == process

    cluster.command("volume", "delete", app.name, "--yes")
    assert app.first_answer("rows") == 0
    app.rows = 0
    app.add()
    app.crash()
    app.assert_has_rows()


def test_it_outlasts_a_rolling_deploy_that_it_interrupts(app):
    words = app.write_version("time.sleep(1)")

    def is_loading():
        return len(list(app.cluster.directory.glob("n*/sandboxes/*/layer*"))) > 1

    with app.cluster.start(*words) as deploy:
        until(is_loading, "the load")
        while deploy.poll() is None:
            app.add()
    assert deploy.returncode == 0
    assert app.call("version") == 2
    app.assert_has_rows()


def test_scratch_files_and_logs_leave_an_app_its_rolling_deploys(app):
    paths = itertools.cycle(["scratch/0.05", "log"])
    with app.load(lambda: next(paths)):
        app.deploy("--canary", "50")
        app.cluster.command("promote", app.name)
        app.cluster.command("restart", app.name)
    assert app.volume() is None


def test_it_moves_with_its_volume(app, cluster):
    other = min(set(cluster.names()) - {app.worker()})
    app.add()
    cluster.command("volume", "move", app.name, other, "--yes")
    app.assert_has_rows(has_moved=True)
    assert app.worker() == other
