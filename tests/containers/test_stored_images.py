"""An image's life in a real cluster: reuse, privacy, backup and removal."""

from __future__ import annotations

import io
import os
import subprocess
import tempfile
import urllib.error
import urllib.request

import fsspec
import pytest
import requests

import idunno
from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.client.containers.engine import Engine
from idunno.coordinator.state_machine.state.registry import VERSIONS_KEPT
from idunno.models.images.archive import read_archive
from idunno.models.images.config import LAYERS_MAX
from tests.cluster.harness import Cluster, free_ports, until
from tests.cluster.users import log_in
from tests.containers.engine import write_files
from tests.support.samples.saved_images import OciArchive, tar_of

DOCKERFILE = 'FROM busybox\nCOPY index.html /www/\nCMD ["httpd", "-f", "-p", "8000", "-h", "/www"]\n'


def saved(engine, folder, page):
    tag = engine.build(f"stored-{page}", DOCKERFILE, {"index.html": page * 2_000})
    return f"image:{engine.save(tag, folder / f'{page}.tar', 'oci-archive')}"


def page_at(url):
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return response.read(3).decode()
    except OSError:
        return None


@pytest.mark.core
def test_layers_are_sent_once_private_and_removed(cluster, gateway, engine, tmp_path):
    told = []
    with idunno.connect(cluster.directory) as client, log_in(cluster, "stranger-to-layers") as stranger:
        client.deploy("layers-a", saved(engine, tmp_path, "one"))
        before = client.status()
        client.deploy("layers-b", saved(engine, tmp_path, "two"), told=told.append)
        after, taken = client.status(), client.footprints()["layers-b"]
        assert after.stored_bytes["models"] - before.stored_bytes["models"] == taken.stored
        assert 0 < after.unique_model_bytes - before.unique_model_bytes <= taken.stored - taken.stored_shared
        assert after.unique_bytes - before.unique_bytes < taken.stored_shared
        assert [*taken.on_workers.values()] == [pytest.approx(taken.stored, rel=0.1)]
        page = requests.get(f"{gateway}/api/models/layers-b/page", timeout=60).json()
        assert {row["node"]: row["memory"] for row in page["processes"]} == pytest.approx(taken.memory, rel=0.1)
        assert any("sending 1 of" in line for line in told), told
        names = [row.name for row in client.ls(".idunno/models/layers-b/private/")]
        for name in names:
            with pytest.raises(PermissionDenied, match="is private"):
                stranger.get(name, io.BytesIO())

        (image,) = (os.path.basename(name).removesuffix(".json") for name in names if name.endswith(".json"))
        records = f"*/image-records/{image}.*"
        client.undeploy("layers-a")
        assert page_at(f"{gateway}/web/layers-b/") == "two"
        assert any(cluster.directory.glob(records))
        client.undeploy("layers-b")
        assert client.ls(".idunno/models/layers-") == []
        until(lambda: not any(cluster.directory.glob(records)), "the removal of the image")


def megabytes_in(folder):
    as_owner = ["podman", "unshare"] if os.geteuid() != 0 else []
    return int(subprocess.run([*as_owner, "du", "-sb", folder], capture_output=True).stdout.split()[0]) / 10**6


def test_many_deploys_export_nothing_and_leave_a_bounded_disk(engine, tmp_path, monkeypatch):
    """Each changes 1 MB, above 10 MB of weights."""
    monkeypatch.delattr(Engine, "save")
    dockerfile = DOCKERFILE.replace("COPY", "COPY weights /\nCOPY")
    project = write_files(tmp_path / "app", {"Dockerfile": dockerfile, "weights": os.urandom(10**7)})
    with Cluster(1) as own, idunno.connect(own.directory) as client:
        node, scratch = own.directory / "n1", tempfile.mkdtemp(dir=tmp_path)
        monkeypatch.setenv("TMPDIR", scratch)
        monkeypatch.setattr(tempfile, "tempdir", scratch)

        def deploy():
            client.deploy("often", write_files(project, {"index.html": os.urandom(10**6)}), container=True)

        def layers():
            return {os.path.basename(row.name) for row in client.ls(".idunno/models/often/") if row.size > 10**6}

        deploy()
        changes = VERSIONS_KEPT + 2
        growth = {engine.folder: 0, node / "containers": 0, node / "cache": 0, node / "blocks": changes}
        bounds = {folder: megabytes_in(folder) + more + 0.9 for folder, more in growth.items()}
        layers_max = len(layers()) + VERSIONS_KEPT
        for _ in range(changes):
            deploy()
        assert os.listdir(scratch) == []
        until(lambda: len(layers()) <= layers_max, "the removal of the oldest versions")
        for folder, bound in bounds.items():
            until(lambda: megabytes_in(folder) < bound, f"{folder} to shrink")  # noqa: B023


def test_only_the_same_users_deploy_skips_a_known_layer(cluster, engine, tmp_path):
    base = read_archive(engine.save("busybox", tmp_path / "base.tar"))
    with base.open() as reader:
        layers = [b"".join(reader.pieces(layer)) for layer in base.layers]
    archive, path = OciArchive(), tmp_path / "app.tar"
    image = archive.image(layers, config={"Cmd": ["httpd", "-f", "-p", "8000"]})
    with log_in(cluster, "second-admin", "--role", "admin") as other, idunno.connect(cluster.directory) as admin:
        path.write_bytes(archive.saved(image))
        admin.deploy("skipping", f"image:{path}", workers=1)
        archive.members[f"blobs/sha256/{base.layers[0].digest}"] = b""
        path.write_bytes(archive.saved(image))
        assert admin.deploy("skipping", f"image:{path}", workers=1).version == 2
        with pytest.raises(InvalidArgument, match="match its digest"):
            other.deploy("skipping", f"image:{path}", workers=1, keep_owner=True)
        admin.undeploy("skipping")


def test_a_refused_deploy_leaves_no_layer(cluster, engine, tmp_path):
    with idunno.connect(cluster.directory) as client:

        def give_up(done, total):
            raise InvalidArgument("given up")

        with pytest.raises(InvalidArgument, match="given up"):
            client.deploy("given-up", saved(engine, tmp_path, "six"), sent=give_up)
        assert client.ls(".idunno/models/given-up/") == []


def test_a_restored_cluster_serves_the_image(engine, tmp_path):
    backup, address = str(tmp_path / "backup"), f"127.0.0.1:{free_ports(1)}"
    with Cluster(1) as old:
        old.command("deploy", "kept", saved(engine, tmp_path, "old"))
        old.command("snapshot", backup)
    new = Cluster(1)
    new.configure("n1", http=address)
    with new:
        new.down()
        new.command("restore", backup)
        new.up()
        assert until(lambda: page_at(f"http://{address}/web/kept/"), "the app") == "old"


def test_a_deploy_after_a_restore_without_files_sends_the_layers_again(engine, tmp_path):
    backup, image = str(tmp_path / "backup"), saved(engine, tmp_path, "new")
    with Cluster(1) as old:
        old.command("deploy", "lost", image)
        old.command("snapshot", backup, "--metadata-only")
    with Cluster(1) as new:
        new.down()
        new.command("restore", backup)
        new.up()
        assert new.json("deploy", "lost", image)["state"] == "deployed"


def test_a_restarted_node_fetches_no_image_of_other_workers(engine, tmp_path):
    with Cluster(3) as own:
        own.command("deploy", "elsewhere", saved(engine, tmp_path, "far"), "--workers", "1")
        (records,) = own.directory.glob("*/image-records")
        other = next(name for name in own.names() if name not in (records.parent.name, own.scheduler()))
        own.kill(other)
        own.start_node(other)
        own.command("status", "--check", "--wait", "30", where=str(own.directory / other))
        assert list(own.directory.glob("*/image-records")) == [records]


def test_no_other_interface_gives_the_image_away(engine, tmp_path, monkeypatch):
    cluster, mlbuffet = Cluster(1), f"127.0.0.1:{free_ports(1)}"
    cluster.configure("n1", http=[f"127.0.0.1:{free_ports(1)}", f"mlbuffet@{mlbuffet}"])
    with cluster, idunno.connect(cluster.directory) as client, log_in(cluster, "onlooker") as onlooker:
        client.deploy("closed", saved(engine, tmp_path, "own"))
        assert "model closed, which belongs to" in onlooker.export(models=tmp_path / "others")
        assert not list(tmp_path.glob("others/*/image.tar"))
        client.export(models=tmp_path / "own")
        assert (tmp_path / "own/closed-1/image.tar").stat().st_mode & 0o777 == 0o600

        key = cluster.json("token", "new", "--http", "downloader", "--role", "admin")["token"]
        download = urllib.request.Request(
            f"http://{mlbuffet}/api/v1/models/closed:1", None, {"Authorization": f"Bearer {key}"}
        )
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(download, timeout=30)
        with refusal.value as response:
            assert b"idunno export" in response.read()

        monkeypatch.setenv("IDUNNO_HOME", str(cluster.directory / "home-onlooker"))
        files = fsspec.filesystem("idunno", where=f"127.0.0.1:{cluster.port}", skip_instance_cache=True)
        assert files.find(".idunno/models/closed/private") == []
        for row in client.ls(".idunno/models/closed/private/"):
            with pytest.raises((PermissionError, FileNotFoundError)):
                files.cat_file(row.name)


def test_a_container_does_not_run_on_executors(cluster, engine, tmp_path):
    cluster.command("deploy", "remote", saved(engine, tmp_path, "job"), "--route", "/predict")
    with idunno.connect(cluster.directory) as client:
        with pytest.raises(InvalidArgument, match="runs in a container"):
            client.predictor("remote", local=True, trust=True)
        client.undeploy("remote")


def test_an_image_with_the_most_layers_runs(cluster, gateway, engine, busybox, tmp_path):
    base = read_archive(engine.save(busybox, tmp_path / "base.tar"))
    with base.open() as reader:
        layers = [b"".join(reader.pieces(layer)) for layer in base.layers]
    layers += [tar_of({"index.html": b"%d" % number}) for number in range(len(layers), LAYERS_MAX)]
    archive = OciArchive()
    image = archive.image(layers, config={"Cmd": ["httpd", "-f", "-p", "8000"]})
    (tmp_path / "deep.tar").write_bytes(archive.saved(image))
    with idunno.connect(cluster.directory) as client:
        client.deploy("deep", f"image:{tmp_path}/deep.tar", workers=1)
        assert page_at(f"{gateway}/web/deep/") == str(LAYERS_MAX - 1)
        client.undeploy("deep")
