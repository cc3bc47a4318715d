"""`deploy NAME image:...`, from registries on loopback and from archives."""

from __future__ import annotations

import subprocess

import pytest

import idunno
from tests.cluster.harness import free_ports, is_listening, until
from tests.containers.engine import program, write_files

DOCKERFILE = 'FROM busybox\nCOPY index.html /www/\nCMD ["httpd", "-f", "-p", "8080", "-h", "/www"]\n'
SESAME = "$2b$04$onQ6yrFaZITKAh2ZV.WGQuZ2duyZ4Y8tF.Gr11Q5Mgx4okaZZmZ0q"
"""The bcrypt hash of "sesame"."""


def publish(engine, reference, page, *options):
    """The engine does not keep the image under this name."""
    engine.podman("push", *options, engine.build("localhost/page", DOCKERFILE, {"index.html": page}), reference)


@pytest.fixture
def private_registry(engine, tmp_path):
    port = free_ports(1)
    settings = (
        f"version: 0.1\nhttp: {{addr: '127.0.0.1:{port}'}}\nstorage: {{inmemory: {{}}}}\n"
        f"auth: {{htpasswd: {{realm: test, path: '{tmp_path}/users'}}}}\n"
    )
    write_files(tmp_path, {"users": f"ann:{SESAME}\n", "registry.yml": settings})
    engine.allow_plain_http(f"127.0.0.1:{port}")
    with subprocess.Popen([program("docker-registry"), "serve", tmp_path / "registry.yml"], env={}) as server:
        try:
            until(lambda: is_listening(port), "the registry")
            yield f"127.0.0.1:{port}"
        finally:
            server.kill()


@pytest.mark.core
def test_an_image_is_pulled_with_the_users_login(client, call, engine, private_registry):
    reference = f"{private_registry}/page:1"
    publish(engine, reference, "private", "--creds", "ann:sesame")
    with pytest.raises(idunno.InvalidArgument, match="podman login"):
        client.deploy("built", f"image:{reference}")
    engine.podman("login", "--username", "ann", "--password", "sesame", private_registry)
    assert client.deploy("built", f"image:{reference}").source == f"image:{reference}"
    assert call() == "private"


def test_a_moved_tag_counts_once_it_is_pulled(client, call, engine, registry, tmp_path):
    reference, file = f"{registry}/page:latest", tmp_path / "cluster.toml"
    file.write_text(f'[models.built]\npath = "image:{reference}"')
    publish(engine, reference, "one")
    client.apply(file)
    publish(engine, reference, "two")
    assert client.apply(file) == []
    told = []
    client.deploy("built", f"image:{reference}", told=told.append)
    assert call() == "one"
    assert f"`podman pull {reference}`" in told[0]
    engine.podman("pull", reference)
    client.apply(file)
    assert call() == "two"
    engine.podman("rmi", reference)
    assert client.apply(file) == []


def test_an_archive_needs_no_engine(client, call, engine, tmp_path, monkeypatch):
    engine.save(engine.build("localhost/page", DOCKERFILE, {"index.html": "saved"}), tmp_path / "saved.tar")
    write_files(tmp_path, {"cluster.toml": '[models.built]\npath = "image:./saved.tar"', "saved.toml": "processes = 1"})
    monkeypatch.setenv("PATH", "")
    client.deploy("built", f"image:{tmp_path}/saved.tar")
    assert call() == "saved"
    assert client.apply(tmp_path / "cluster.toml") == []
    (tmp_path / "saved.toml").unlink()
    assert len(client.apply(tmp_path / "cluster.toml", dry_run=True)) == 1


@pytest.mark.parametrize(
    ("options", "message"), [(["--arch", "s390x"], "s390x"), (["--os", "windows"], "workers run Linux"), ([], "no CMD")]
)
def test_an_image_that_cannot_run_is_refused(client, engine, tmp_path, options, message):
    write_files(tmp_path, {"Dockerfile": "FROM scratch\nCOPY Dockerfile /"})
    engine.podman("build", "--no-cache", *options, "--tag", "localhost/unfit", tmp_path)
    for name in ("localhost/unfit", engine.save("localhost/unfit", tmp_path / "unfit.tar")):
        with pytest.raises(idunno.IdunnoError, match=message):
            client.deploy("built", f"image:{name}")
