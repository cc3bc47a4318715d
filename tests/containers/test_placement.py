"""Containers in a cluster whose nodes differ."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import pytest

import idunno
from tests.cluster.harness import Cluster, CommandFailed, until
from tests.containers.engine import write_files

WSGI = "def app(environ, start_response):\n    start_response('200 OK', [])\n    return [b'sandbox']\n"
BROKEN = {"podman": "#!/bin/sh\necho 'Error: cgroups in hybrid mode not supported' >&2\nexit 125\n"}


@pytest.fixture
def image(engine, busybox) -> str:
    return "image:" + engine.build("localhost/placed", f'FROM {busybox}\nCMD ["httpd", "-f", "-p", "80"]\n')


@pytest.fixture
def broken_podman():
    """A folder with one, which the users of an enclosure can read."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        yield write_files(Path(folder), BROKEN)


def await_workers(cluster: Cluster, *names: str) -> None:
    def ready() -> set[str]:
        return {one.node for one in client.model("app").workers if one.state == "ready"}

    with idunno.connect(str(cluster.directory)) as client:
        until(lambda: ready() == set(names), f"the workers {names}", timeout_s=90)


def restart(cluster: Cluster, name: str, **settings: str) -> None:
    cluster.kill(name)
    cluster.configure(name, **settings)
    cluster.up()


def log_in(cluster: Cluster, name: str, role: str) -> str:
    address = f"127.0.0.1:{cluster.port}"
    cluster.command("login", address, "--token", cluster.json("token", "new", "--role", role)["token"], "--name", name)
    return address


def test_a_container_avoids_nodes_that_are_off_or_broken_and_follows_a_repair(
    image, broken_podman, tmp_path, monkeypatch
):
    cluster = Cluster(3)
    cluster.configure("n3", containers="off")
    with cluster:
        cluster.command("deploy", "app", image, "--min-workers", "3")
        await_workers(cluster, "n1", "n2")
        with monkeypatch.context() as patch:
            patch.setenv("PATH", str(broken_podman), prepend=os.pathsep)
            restart(cluster, "n2")
        reports = ["admins", "unavailable", "off"]
        until(lambda: [member["containers"] for member in cluster.members()] == reports, "the report of n2")
        await_workers(cluster, "n1")
        findings = [one for one in cluster.json("doctor")["findings"] if one["check"] == "containers" and one["node"]]
        assert [(one["node"], one["level"], "hybrid mode" in one["text"]) for one in findings] == [
            ("n2", "warning", True)
        ]

        project = write_files(tmp_path / "app", {"app.py": WSGI})
        cluster.command("deploy", "app", str(project), "--no-container", "--web", "app:app", "--min-workers", "3")
        await_workers(cluster, "n1", "n2", "n3")
        cluster.command("rollback", "app")
        await_workers(cluster, "n1")
        (broken_podman / "podman").unlink()
        await_workers(cluster, "n1", "n2")


def test_a_users_image_runs_only_on_a_node_for_all(image):
    with Cluster(2) as cluster:
        alice = log_in(cluster, "alice", "user")
        with pytest.raises(CommandFailed, match=r'On n1, n2: .*containers = "all"'):
            cluster.command("deploy", "app", image, where=alice)
        restart(cluster, "n2", containers="all")
        cluster.command("deploy", "app", image, "--min-workers", "2", where=alice)
        await_workers(cluster, "n2")
        restart(cluster, "n2", containers="admins")
        await_workers(cluster)
        assert "no node fits" in cluster.json("models")[0]["reason"]


def test_a_revoked_admins_container_stops_until_its_transfer(image):
    with Cluster(1) as cluster:
        cluster.command("deploy", "app", image, where=log_in(cluster, "ada", "admin"))
        cluster.command("users", "revoke", "ada", "--yes")
        await_workers(cluster)
        cluster.json("token", "new", "--http", "bob")
        cluster.command("owner", "transfer", "app", "--to", "bob")
        await_workers(cluster, "n1")
